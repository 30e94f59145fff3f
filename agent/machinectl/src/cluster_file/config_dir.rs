//! Reads a directory of machine configs, and checks that a new config fits them.

use std::path::{Path, PathBuf};

use machine_config::generate::NodeConfigAndSecrets;
use machine_config::{ConfigBundle, ConfigValidationErrors};

use crate::failure::Failure;
use crate::files;

/// Fails if two configs have the same name or address, for example because one patch set it for
/// both.
fn ensure_no_clash(bundle: &ConfigBundle, other: &ConfigBundle) -> Result<(), Failure> {
    let clash = machine_config::duplicate_hostname_and_ips(&bundle.config, &other.config);
    match clash.first() {
        Some(what) => Err(Failure::usage(format!(
            "the generated configs would assign {what} to both machine {} and machine {}",
            bundle.config.hostname(),
            other.config.hostname()
        ))
        .with_next_step(
            "give each machine a unique name and address; --patch NAME=FILE patches a single \
             machine",
        )),
        None => Ok(()),
    }
}

/// Reads the valid machine configs in a directory, sorted by file name.
pub(crate) fn read_valid_configs_in_dir(
    folder: &Path,
) -> impl Iterator<Item = (PathBuf, ConfigBundle)> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut entries: Vec<_> = entries.map(|entry| entry.path()).collect();
    entries.sort();
    entries.into_iter().filter_map(|path| {
        // Skip anything but regular files: opening a FIFO would block until it has a writer.
        if path.extension().is_none_or(|kind| kind != "yaml") || !path.is_file() {
            return None;
        }
        let text = files::read_up_to_config_limit(&path).unwrap_or_default();
        Some((path, machine_config::parse_and_validate(&text).ok()?))
    })
}

/// Checks that the new configs belong to the same cluster as the configs in `folder` and agree with
/// them on cluster-wide settings.
///
/// `force` allows different settings, because it replaces all the configs. It never allows
/// replacing another cluster's configs, which may be the only copy of that cluster's keys.
pub(crate) fn check_same_cluster_and_settings(
    folder: &Path,
    new: &[NodeConfigAndSecrets],
    force: bool,
) -> Result<(), Failure> {
    let parse_failure = |problems: ConfigValidationErrors| {
        Failure::failed(format!("cannot parse a generated config: {problems}"))
    };
    let Some(first) = new.first() else {
        return Ok(());
    };
    let read = |node: &NodeConfigAndSecrets| {
        machine_config::parse_and_validate(node.config.as_bytes()).map_err(parse_failure)
    };
    let all = new.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    for (index, bundle) in all.iter().enumerate() {
        for other in all.iter().skip(index + 1) {
            ensure_no_clash(bundle, other)?;
        }
    }
    let first = read(first)?;
    for (path, old) in read_valid_configs_in_dir(folder) {
        // A machine cannot clash with its own previous config, which is being replaced.
        let names = |bundle: &&ConfigBundle| bundle.config.hostname() != old.config.hostname();
        for bundle in all.iter().filter(names) {
            for what in machine_config::duplicate_hostname_and_ips(&bundle.config, &old.config) {
                crate::tell!(
                    "warning: {what} is used by both machine {} and the existing config {}; if \
                     the machine in that file no longer exists, delete the file",
                    bundle.config.hostname(),
                    path.display()
                );
            }
        }
        if old.config.cluster_id() != first.config.cluster_id() {
            let message = format!(
                "{} belongs to another cluster and contains its keys; the secrets in use do not match that cluster",
                path.display()
            );
            return Err(Failure::usage(message).with_next_step(
                "choose another directory with -o; to add machines to that cluster, pass its \
                 secrets with --secrets",
            ));
        }
        let differences = machine_config::mismatched_cluster_settings(&old.config, &first.config);
        if !differences.is_empty() && !force {
            let lines = differences.iter().map(|(field, old, new)| {
                format!("  {field}: {old} in the existing config, {new} in the new config")
            });
            let lines: Vec<_> = lines.collect();
            let message = format!(
                "the existing config {} of this cluster has different cluster-wide settings:\n{}",
                path.display(),
                lines.join("\n")
            );
            return Err(Failure::usage(message).with_next_step(
                "pass the same options that generated the existing config; all machines of a \
                 cluster must agree on these settings",
            ));
        }
    }
    Ok(())
}
