//! Checks the values of a cluster file that are not part of any machine's config.

use std::path::Path;

use machine_cluster::file::{ClusterDefinition, ClusterFileProblem};
use machine_config::ValueError;
use machine_config::unusable_content::git_leftover_error;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::rollout::{MaintenanceWindow, ParseWindowError};

use crate::client::target::target_of;
use crate::files;

/// Git LFS pointers are smaller than this.
const MAX_POINTER_BYTES: u64 = 1024;

/// Checks the values that have the syntax of command-line arguments.
pub(super) fn check_command_line_values(definition: &ClusterDefinition) -> Vec<ClusterFileProblem> {
    let mut problems = Vec::new();
    for machine in &definition.machines {
        if machine.address.is_some() && target_of(machine).is_none() {
            let error = ValueError::new("is not a valid address")
                .with_hint("write HOST or HOST:PORT, without a scheme or a prefix length");
            let path = format!("machines.{}.address", machine.name);
            problems.push(machine.location.problem(&path, error));
        }
    }
    if let Some(release) = &definition.release {
        let version = release.version.parse::<OsVersion>().err();
        let version = version.map(|error| ("release.version".to_owned(), error.to_string()));
        let digests = release.files.iter().filter_map(|entry| {
            let failure = crate::releases::fetch::parse_digest(entry.digest.as_deref()?).err()?;
            Some((entry.field("digest"), failure.message))
        });
        for (path, why) in version.into_iter().chain(digests) {
            problems.push(release.location.problem(&path, ValueError::new(why)));
        }
    }
    problems
}

/// The parser's own hint for a time zone name is a command substitution, which needs a shell.
pub(super) fn time_zone_error(text: &str) -> Option<ValueError> {
    let Err(ParseWindowError::NamedTimeZone { zone, window }) = text.parse::<MaintenanceWindow>()
    else {
        return None;
    };
    let hint = format!(
        "write \"{window} OFFSET\", with the UTC offset that this command prints: TZ={zone} date +%z; a misspelt name prints +0000"
    );
    Some(ValueError::new("time zone names are not supported").with_hint(hint))
}

/// Warns about files and machines that the cluster file at `path` names, but that do not exist. A
/// checkout may lack large files, and a cluster may have unlisted Nodes, so these are not errors.
pub(super) fn missing_reference_warnings(
    path: &Path,
    definition: &ClusterDefinition,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(release) = &definition.release {
        for entry in &release.files {
            if !entry.file.to_string_lossy().contains("://")
                && let Some(error) = file_error(&entry.file)
            {
                warnings.push(format!(
                    "{}: {}: {error}",
                    release.location,
                    entry.field("file")
                ));
            }
        }
    }
    for file in &definition.extension_files {
        if let Some(error) = file_error(file) {
            warnings.push(format!("{}: extensionFiles: {error}", path.display()));
        }
    }
    for option in definition
        .rollout
        .iter()
        .filter(|option| option.field == "except")
    {
        for name in option.value.split(',') {
            if definition
                .machines
                .iter()
                .all(|machine| machine.name != name)
            {
                warnings.push(format!(
                    "{}: rollout.except: the file has no machine named {name}; correct or remove \
                     the name",
                    option.location
                ));
            }
        }
    }
    warnings
}

/// YAML splits `[Sat,Sun 02:00-05:00]` at the comma, and a window without times is a whole day.
pub(super) fn split_window_warnings(definition: &ClusterDefinition) -> Vec<String> {
    let has_times = |window: &str| window.contains(|c: char| c.is_ascii_digit());
    let split = definition
        .rollout
        .array_windows()
        .filter(|[first, second]| {
            first.field == "maintenanceWindows"
                && second.field == first.field
                && first.location.line == second.location.line
                && !has_times(&first.value)
                && has_times(&second.value)
        });
    let warnings = split.map(|[first, second]| {
        format!(
            "{}: rollout.maintenanceWindows: {} is a window of its own, which lasts all day; if \
             the times apply to it, quote the days and times together, as in \"{},{}\"; otherwise \
             write one window per line",
            first.location, first.value, first.value, second.value
        )
    });
    warnings.collect()
}

fn file_error(file: &Path) -> Option<ValueError> {
    match file.metadata() {
        Ok(metadata) if metadata.is_file() && metadata.len() < MAX_POINTER_BYTES => {
            git_leftover_error(
                &file.to_string_lossy(),
                &std::fs::read_to_string(file).ok()?,
            )
        }
        Ok(_) => None,
        Err(error) => {
            let why = files::describe_io_error(&error);
            let message = format!("cannot read {}: {why}", file.display());
            Some(ValueError::new(message).with_hint("correct the path, or download the file"))
        }
    }
}
