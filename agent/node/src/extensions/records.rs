//! Reads and writes the records about a machine's sets of extensions.

use std::io;
use std::path::Path;

use machine_plan::extensions::storage::StorageReport;
use machine_plan::extensions::{
    ActivationAttempts, ActivationReport, ExtensionSet, ExtensionState, ExtensionTrial, WorkingSet,
};
use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::snapshot::HealthSnapshot;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ExtensionStore;
use crate::ledger::{ConfigEntry, Ledger};
use crate::{boot, durable};

/// The directory with one [`WorkingSet`] for each OS version.
const WORKING_SETS_DIR: &str = "working";
const TRIAL_FILE: &str = "trial.json";
const ATTEMPTS_FILE: &str = "attempts.json";

const REPORT_FILE: &str = "report.json";
const STORAGE_REPORT_FILE: &str = "storage.json";
const REBOOT_REQUEST_FILE: &str = "reboot.json";

/// Tells the privileged helper which set a reboot is to try. It lasts until that reboot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RebootRequest {
    /// The ID of the reboot or shutdown.
    pub operation: String,
    pub set: ExtensionSet,
    /// The machine's health before the drain.
    pub before: HealthSnapshot,
    /// Whether the machine must stay up if the set cannot be tried.
    pub is_required: bool,
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

pub(super) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    durable::make_directories(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    durable::write_atomically(path, &serde_json::to_vec(value)?, 0o600)
}

/// Writes the record, or deletes it if `value` is `None`.
fn replace(path: &Path, value: Option<&impl Serialize>) -> io::Result<()> {
    match (value, path.parent()) {
        (Some(value), _) => write_json(path, value),
        (None, Some(parent)) if path.exists() => {
            durable::remove_without_sync(path)?;
            durable::sync(parent)
        }
        (None, _) => Ok(()),
    }
}

impl ExtensionStore {
    /// Reads the store and the configs. The caller adds the facts about the running system.
    pub(crate) fn read_state(&self, ledger: &Ledger) -> ExtensionState {
        let names = |entry: &ConfigEntry| entry.bundle.config.hardware().extensions.clone();
        let earlier = ledger.previous_generations().into_iter();
        let first = earlier
            .filter(|one| one.this_boot)
            .map(|one| one.entry)
            .next();
        let first = first.or_else(|| ledger.active_config());
        ExtensionState {
            has_store: self.exists(),
            wanted: ledger
                .next_boot_config()
                .as_deref()
                .map(names)
                .unwrap_or_default(),
            wanted_at_boot: first.as_deref().map(names).unwrap_or_default(),
            stored: self.list(),
            working_sets: self.working_sets().collect(),
            report: self.report(),
            storage: self.storage_report(),
            trial: self.trial(),
            boot: boot::boot_id(),
            ..ExtensionState::default()
        }
    }

    pub(crate) fn working_sets(&self) -> impl Iterator<Item = (OsVersion, WorkingSet)> {
        let entries = std::fs::read_dir(self.dir.join(WORKING_SETS_DIR));
        entries.into_iter().flatten().flatten().filter_map(|entry| {
            Some((
                entry.file_name().to_str()?.parse().ok()?,
                read_json(&entry.path())?,
            ))
        })
    }

    /// Stores the set that an OS version works with, or deletes it.
    pub fn save_working_set(
        &self,
        version: OsVersion,
        working: Option<&WorkingSet>,
    ) -> io::Result<()> {
        let path = self.dir.join(WORKING_SETS_DIR).join(version.to_string());
        if working.is_some() && read_json::<WorkingSet>(&path).as_ref() == working {
            return Ok(());
        }
        replace(&path, working)
    }

    pub(crate) fn trial(&self) -> Option<ExtensionTrial> {
        read_json(&self.dir.join(TRIAL_FILE))
    }

    /// Stores the record of a set on trial, or deletes it.
    pub fn save_trial(&self, trial: Option<&ExtensionTrial>) -> io::Result<()> {
        replace(&self.dir.join(TRIAL_FILE), trial)
    }

    pub(super) fn attempts(&self) -> Option<ActivationAttempts> {
        read_json(&self.dir.join(ATTEMPTS_FILE))
    }

    pub(super) fn save_attempts(&self, attempts: Option<&ActivationAttempts>) -> io::Result<()> {
        replace(&self.dir.join(ATTEMPTS_FILE), attempts)
    }

    pub(crate) fn report(&self) -> Option<ActivationReport> {
        read_json(&self.runtime_dir.join(REPORT_FILE))
    }

    pub(crate) fn save_report(&self, report: &ActivationReport) -> io::Result<()> {
        write_json(&self.runtime_dir.join(REPORT_FILE), report)
    }

    pub(super) fn storage_report(&self) -> StorageReport {
        read_json(&self.runtime_dir.join(STORAGE_REPORT_FILE)).unwrap_or_default()
    }

    pub(super) fn save_storage_report(&self, report: &StorageReport) -> io::Result<()> {
        write_json(&self.runtime_dir.join(STORAGE_REPORT_FILE), report)
    }

    pub fn reboot_request(&self) -> Option<RebootRequest> {
        read_json(&self.runtime_dir.join(REBOOT_REQUEST_FILE))
    }

    pub fn save_reboot_request(&self, request: &RebootRequest) -> io::Result<()> {
        write_json(&self.runtime_dir.join(REBOOT_REQUEST_FILE), request)
    }
}
