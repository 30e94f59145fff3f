//! Decides what the `zfs`, `lvm` and `multipath` extensions must provide. The agent renders a
//! [`StoragePlan`], and [`STORAGE_UNIT`] applies the plan and writes a [`StorageReport`].

mod settings;
#[cfg(test)]
mod tests;
pub mod zfs;

use std::collections::BTreeSet;

use machine_config::MachineConfig;
use serde::{Deserialize, Serialize};

pub use settings::SETTINGS_HEADER;

/// The systemd unit that imports pools, and blocks the mount points of missing pools.
pub const STORAGE_UNIT: &str = "machined-storage.service";

/// The file from which [`STORAGE_UNIT`] reads the [`StoragePlan`].
pub const STORAGE_PLAN_FILE: &str = "/etc/machined-storage/plan.json";

/// The storage that a machine should have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoragePlan {
    /// The storage extensions that are in the config or still active.
    pub extensions: BTreeSet<String>,
    pub zfs: zfs::ZfsPlan,
    pub volume_groups: Vec<String>,
    /// The text of `lvmlocal.conf`. `None` keeps the extension's own file.
    pub lvm_conf: Option<String>,
    /// The text of a file in multipath's `conf.d`.
    pub multipath_conf: Option<String>,
}

impl StoragePlan {
    /// `active` names the merged extensions, which keep working after their removal from the config.
    pub fn new(config: &MachineConfig, active: &[String]) -> Self {
        let storage = &config.hardware().storage;
        let names = config.hardware().extensions.iter().chain(active);
        Self {
            extensions: names
                .filter(|name| matches!(name.as_str(), "lvm" | "multipath" | "zfs"))
                .cloned()
                .collect(),
            zfs: zfs::ZfsPlan::new(config),
            volume_groups: storage.lvm.volume_groups.clone().unwrap_or_default(),
            lvm_conf: settings::lvm_conf(&storage.lvm),
            multipath_conf: settings::multipath_conf(&storage.multipath),
        }
    }

    /// Returns the text of [`STORAGE_PLAN_FILE`], or `None` for a machine without storage extensions.
    pub fn to_json(&self) -> Option<String> {
        let text = serde_json::to_string_pretty(self).ok()?;
        (!self.extensions.is_empty()).then(|| text + "\n")
    }
}

/// The result of the last check of the storage in this boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageReport {
    pub problems: Vec<StorageProblem>,
    /// Whether every expected ZFS pool is imported. A trial boot checks this.
    pub has_all_pools: bool,
}

impl StorageReport {
    /// Whether new pods should be scheduled on other nodes.
    pub fn needs_taint(&self) -> bool {
        self.problems.iter().any(|problem| problem.is_missing)
    }
}

/// A problem that the agent reports as a condition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageProblem {
    pub object: String,
    pub message: String,
    pub next_step: String,
    /// Whether storage that the machine expects is unavailable.
    pub is_missing: bool,
}

impl StorageProblem {
    /// A problem that taints the node.
    pub fn missing(object: &str, message: &str, next_step: &str) -> Self {
        Self {
            is_missing: true,
            ..Self::warning(object, message, next_step)
        }
    }

    /// A problem that does not taint the node.
    pub fn warning(object: &str, message: &str, next_step: &str) -> Self {
        Self {
            object: object.to_owned(),
            message: message.to_owned(),
            next_step: next_step.to_owned(),
            is_missing: false,
        }
    }
}

/// Checks a volume group in the output of `vgs -o vg_name,vg_missing_pv_count`.
pub fn check_volume_group(name: &str, listing: &str) -> Result<(), String> {
    let rows = listing
        .lines()
        .filter_map(|line| line.trim().split_once(' '));
    let counts: Vec<_> = rows
        .filter(|row| row.0 == name)
        .map(|row| row.1.trim())
        .collect();
    match counts[..] {
        ["0"] => Ok(()),
        [] => Err("no device that LVM scans has this volume group".to_owned()),
        [count] => Err(format!("the volume group lacks {count} of its disks")),
        _ => Err("several volume groups have this name".to_owned()),
    }
}
