//! Activates a set of extensions, once per boot: verifies and merges the images, loads their modules,
//! starts their units and runs their checks. Runs in `machined-extensions.service`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use machine_config::Architecture;
use machine_plan::extensions::{
    ActivatedExtension, ActivationAttempts, ActivationReport, ExtensionManifest, ExtensionSet,
    ExtensionState, ExtensionTrial, WorkingSet, describe_incompatibility,
};

use super::storage::{ZFS_IMPORT_UNIT, ZFS_MOUNT_UNIT};
use super::{ExtensionStore, TrustedKeys, merge};
use crate::boot;
use crate::host::journal::to_truncated_single_line;
use crate::host::programs;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const UNITS_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_ERROR_CHARS: usize = 300;

/// Starts the units of all extensions in one transaction, so that their ordering holds.
const UNITS_TARGET: &str = "machined-extension-units.target";

/// Activates `set`, unless this boot has activated a set already. Problems go into the report, and do
/// not fail the boot.
pub(crate) async fn activate(
    store: &ExtensionStore,
    state: &ExtensionState,
    set: ExtensionSet,
    keys: &TrustedKeys,
) -> anyhow::Result<()> {
    let mut report = state.report.clone().unwrap_or_default();
    if report.set.is_empty() {
        report = ActivationReport {
            set,
            ..ActivationReport::default()
        };
        store.save_report(&report)?;
        if !report.set.is_empty() {
            activate_unless_it_crashes(store, state, &mut report, keys).await?;
        }
    } else if report.is_finished {
        return Ok(());
    }
    // This also ends an activation that systemd has stopped at its timeout.
    report.is_finished = true;
    store.save_report(&report)?;
    for (name, why) in report.failures() {
        tracing::error!("extension {name} is not active: {why}");
    }
    if !report.set.is_empty() {
        store.save_attempts(None)?;
    }
    if !state.on_trial && report.failures().next().is_none() {
        let (level, set) = (state.level.clone(), report.set);
        store.save_working_set(state.version, Some(&WorkingSet { level, set }))?;
    }
    Ok(())
}

/// Counts the attempt on disk first, so that a set that crashes the kernel cannot cause a boot loop.
async fn activate_unless_it_crashes(
    store: &ExtensionStore,
    state: &ExtensionState,
    report: &mut ActivationReport,
    keys: &TrustedKeys,
) -> anyhow::Result<()> {
    let why = match ActivationAttempts::next(store.attempts(), &report.set, state.on_trial) {
        Ok(attempts) => {
            // A full disk must not cost the machine its drivers.
            if let Err(error) = store.save_attempts(Some(&attempts)) {
                tracing::warn!("cannot count this activation of the extensions: {error}");
            }
            let manifests = merge_set(store, report, &state.level, keys).await;
            store.save_report(report)?;
            start_merged(report, &manifests).await;
            return Ok(());
        }
        Err(why) => why,
    };
    report.unmerged = report
        .set
        .0
        .keys()
        .map(|name| (name.clone(), why.clone()))
        .collect();
    let has_worked = state
        .working_sets
        .values()
        .any(|working| working.set == report.set);
    if !state.on_trial && !has_worked {
        let (set, boot) = (report.set.clone(), state.boot.clone());
        store.save_trial(Some(&ExtensionTrial {
            set,
            boot,
            why,
            ..ExtensionTrial::default()
        }))?;
    }
    Ok(())
}

fn describe(error: &anyhow::Error) -> String {
    to_truncated_single_line(&format!("{error:#}"), MAX_ERROR_CHARS)
}

/// Merges every extension that can be verified and mounted, and returns their manifests.
async fn merge_set(
    store: &ExtensionStore,
    report: &mut ActivationReport,
    level: &str,
    keys: &TrustedKeys,
) -> Vec<ExtensionManifest> {
    let (mut manifests, mut layers) = (Vec::new(), Vec::new());
    for (name, id) in &report.set.0 {
        match mount_verified(store, id, level, keys, &manifests).await {
            Ok((mut manifest, layer)) => {
                // machined-storage.service imports and mounts the pools instead.
                if name == "zfs" {
                    manifest
                        .units
                        .retain(|unit| unit != ZFS_IMPORT_UNIT && unit != ZFS_MOUNT_UNIT);
                }
                manifests.push(manifest);
                layers.push(layer);
            }
            Err(error) => drop(report.unmerged.insert(name.clone(), describe(&error))),
        }
    }
    if layers.is_empty() {
        return manifests;
    }
    let has_modules = !files_below(&manifests, "usr/lib/modules/").is_empty();
    if let Err(error) = merge::merge_over_usr(&store.runtime_dir, layers, has_modules).await {
        let failed = manifests
            .drain(..)
            .map(|manifest| (manifest.name, describe(&error)));
        report.unmerged.extend(failed);
    }
    for manifest in &manifests {
        let unfinished = |name: &String| {
            (
                name.clone(),
                Some("the activation did not finish".to_owned()),
            )
        };
        let extension = ActivatedExtension {
            version: manifest.version.clone(),
            modules: manifest.modules.iter().map(unfinished).collect(),
            units: manifest.units.clone(),
            commands: manifest.checks.keys().map(unfinished).collect(),
            runtime_handlers: manifest.runtime_handlers.clone(),
        };
        report.merged.insert(manifest.name.clone(), extension);
    }
    manifests
}

async fn mount_verified(
    store: &ExtensionStore,
    id: &str,
    level: &str,
    keys: &TrustedKeys,
    others: &[ExtensionManifest],
) -> anyhow::Result<(ExtensionManifest, PathBuf)> {
    store.verify_or_delete(id)?;
    let manifest = store.verified_manifest(id, keys)?;
    ensure!(
        manifest.level == level,
        "it is built for level {}, but this OS image has level {level}",
        manifest.level
    );
    if let Some(why) =
        describe_incompatibility(&[others, std::slice::from_ref(&manifest)].concat(), None)
    {
        bail!(why);
    }
    let layer = merge::mount_image(&store.runtime_dir, &store.image_path(id), &manifest).await?;
    Ok((manifest, layer))
}

/// Returns the absolute paths of the extensions' files in a directory.
fn files_below(manifests: &[ExtensionManifest], directory: &str) -> Vec<String> {
    let paths = manifests.iter().flat_map(|manifest| manifest.files.keys());
    paths
        .filter(|path| path.starts_with(directory))
        .map(|path| format!("/{path}"))
        .collect()
}

/// Runs a command, and returns its error if it fails.
async fn run(command: &[impl AsRef<str>], timeout: Duration) -> Option<String> {
    let words: Vec<_> = command.iter().map(AsRef::as_ref).collect();
    let (program, arguments) = words.split_first()?;
    let error = programs::run(program, arguments, "", timeout).await.err()?;
    tracing::warn!("{error:#}");
    Some(describe(&error))
}

async fn start_merged(report: &mut ActivationReport, manifests: &[ExtensionManifest]) {
    if manifests.is_empty() {
        return;
    }
    let units: Vec<_> = manifests
        .iter()
        .flat_map(|manifest| manifest.units.clone())
        .collect();
    prepare_system(manifests, &units).await;
    for (name, error) in report.merged.values_mut().flat_map(|one| &mut one.modules) {
        *error = run(&["modprobe", name], COMMAND_TIMEOUT).await;
    }
    // udev has processed the devices before the extensions' rules and drivers were there.
    let buses =
        ["block", "pci", "scsi", "usb", "virtio"].map(|bus| format!("--subsystem-match={bus}"));
    let trigger = ["udevadm", "trigger", "--action=add"].map(str::to_owned);
    run(&[&trigger[..], &buses].concat(), COMMAND_TIMEOUT).await;
    run(&["udevadm", "settle"], COMMAND_TIMEOUT).await;
    if !units.is_empty() {
        run(&["systemctl", "start", UNITS_TARGET], UNITS_TIMEOUT).await;
    }
    for manifest in manifests {
        for (name, command) in &manifest.checks {
            let error = run(command, COMMAND_TIMEOUT).await;
            if let Some(extension) = report.merged.get_mut(&manifest.name) {
                extension.commands.insert(name.clone(), error);
            }
        }
    }
    let names: Vec<_> = report.merged.keys().map(String::as_str).collect();
    boot::write_to_consoles(&format!(
        "machined: activated the extensions {}",
        names.join(", ")
    ));
}

/// Makes the dynamic loader, systemd and udev read the merged files. Failures are only logged, because
/// the checks of the modules and units show whether they matter.
async fn prepare_system(manifests: &[ExtensionManifest], units: &[String]) {
    let libraries = format!("usr/lib/{}/", Architecture::NATIVE.triplet());
    if !files_below(manifests, &libraries).is_empty() {
        run(&["ldconfig", "-X"], COMMAND_TIMEOUT).await;
    }
    let readers = [
        (&["systemd-sysusers"][..], "usr/lib/sysusers.d/"),
        (&["systemd-tmpfiles", "--create"], "usr/lib/tmpfiles.d/"),
    ];
    for (command, directory) in readers {
        let files = files_below(manifests, directory);
        if !files.is_empty() {
            let files: Vec<_> = files.iter().map(String::as_str).collect();
            run(&[command, &files].concat(), COMMAND_TIMEOUT).await;
        }
    }
    if !units.is_empty() {
        let units = units.join(" ");
        let target = format!(
            "[Unit]\nDescription=Units of system extensions\nWants={units}\nAfter={units}\n"
        );
        let path = Path::new("/run/systemd/system").join(UNITS_TARGET);
        if let Err(error) = crate::files::write_per_boot_note(&path, &target) {
            tracing::warn!("{error}");
        }
    }
    if !files_below(manifests, "usr/lib/systemd/").is_empty() {
        run(&["systemctl", "daemon-reload"], COMMAND_TIMEOUT).await;
    }
    run(&["udevadm", "control", "--reload"], COMMAND_TIMEOUT).await;
}
