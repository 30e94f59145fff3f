//! Checks whether the active extensions work, and reports their problems as conditions.

use std::path::Path;

use machine_plan::extensions::{ActivationReport, ExtensionCheck, ExtensionHealth, ExtensionState};

use super::ExtensionStore;
use super::storage::{ZFS_IMPORT_UNIT, storage_conditions};
use crate::conditions::{Condition, ConditionKind};
use crate::host::is_module_loaded;
use crate::host::systemd::Systemd;

/// Runs the checks of the extensions in `report`. Check commands ran only once, during the activation.
pub async fn sample_extension_health(
    systemd: &Systemd,
    report: Option<ActivationReport>,
) -> ExtensionHealth {
    let has_zfs = report.iter().any(|one| one.merged.contains_key("zfs"));
    let mut health = sample_manifest_checks(systemd, report).await;
    if has_zfs {
        let passes = ExtensionStore::default().storage_report().has_all_pools;
        let why = "a ZFS pool is not imported; see machinectl logs machined-storage";
        health.record(
            "zfs",
            ExtensionCheck::Unit(ZFS_IMPORT_UNIT),
            passes,
            Some(why),
        );
    }
    health
}

async fn sample_manifest_checks(
    systemd: &Systemd,
    report: Option<ActivationReport>,
) -> ExtensionHealth {
    let mut health = ExtensionHealth::default();
    for (name, extension) in report.iter().flat_map(|report| &report.merged) {
        for (module, error) in &extension.modules {
            let is_loaded = is_module_loaded(module);
            health.record(
                name,
                ExtensionCheck::Module(module),
                is_loaded,
                error.as_deref(),
            );
            for address in
                bound_pci_devices(&Path::new("/sys/module").join(module.replace('-', "_")))
            {
                health.record(name, ExtensionCheck::Device(&address), true, None);
            }
        }
        for unit in &extension.units {
            let is_active = systemd.is_active(unit).await;
            health.record(name, ExtensionCheck::Unit(unit), is_active, None);
        }
        for (command, error) in &extension.commands {
            health.record(
                name,
                ExtensionCheck::Command(command),
                error.is_none(),
                error.as_deref(),
            );
        }
    }
    ExtensionHealth { report, ..health }
}

/// Returns the PCI address of each device that a module drives. For a device on another bus, such as
/// virtio, this is the address of the PCI device that it belongs to.
pub(super) fn bound_pci_devices(module: &Path) -> Vec<String> {
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let is_address = |name: &&str| {
        matches!(
            name.split([':', '.']).map(str::len).collect::<Vec<_>>()[..],
            [4..=8, 2, 2, 1]
        )
    };
    let links = entries(&module.join("drivers")).flat_map(|driver| entries(&driver.path()));
    let devices = links.filter_map(|link| std::fs::read_link(link.path()).ok());
    devices
        .filter_map(|device| {
            let mut names = device.iter().rev().filter_map(|name| name.to_str());
            names.find(is_address).map(str::to_owned)
        })
        .collect()
}

/// Returns a condition for each extension that is missing or does not work, and for a refused set.
pub async fn extension_conditions(systemd: &Systemd, state: &ExtensionState) -> Vec<Condition> {
    let missing = state.missing_names().into_iter().map(|name| {
        let message = format!(
            "the config names this extension, but the machine has no file of it for level {}",
            state.level
        );
        Condition::new(ConditionKind::ExtensionMissing, name, message)
    });
    let mut conditions: Vec<_> = missing.collect();
    let refusal = state.refusal().map(|why| {
        let message =
            format!("the machine runs without the changed extensions, because they failed: {why}");
        Condition::new(
            ConditionKind::ExtensionRefused,
            "machine.extensions",
            message,
        )
    });
    conditions.extend(refusal);
    conditions.extend(storage_conditions());
    let Some(report) = state.report.as_ref().filter(|report| report.is_finished) else {
        return conditions;
    };
    for (name, why) in report.failures() {
        let message = format!("the extension is not active: {why}");
        conditions.push(Condition::new(
            ConditionKind::ExtensionFailed,
            name,
            message,
        ));
    }
    let health = sample_manifest_checks(systemd, Some(report.clone())).await;
    for name in report.merged.keys() {
        let failing = health
            .failing
            .values()
            .filter(|(extension, _)| extension == name);
        let mut reasons: Vec<_> = failing.map(|(_, why)| why.as_str()).collect();
        // A module that did not load is the likely cause of the rest.
        reasons.sort_by_key(|why| !why.starts_with("module"));
        if !reasons.is_empty() {
            conditions.push(Condition::new(
                ConditionKind::ExtensionFailed,
                name,
                reasons.join("; "),
            ));
        }
    }
    conditions
}
