//! Chooses the extensions for the OS version in the inactive slot.

use anyhow::{Context, anyhow};
use machine_config::MachineConfig;
use machine_plan::extensions::{ExtensionSet, ExtensionState};
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::upgrade::boot_entries::BootEntry;

use super::InstalledVersions;
use crate::extensions::{ExtensionStore, TrustedKeys};
use crate::ledger::Ledger;
use crate::upgrade::extension_boot;

impl InstalledVersions {
    /// Reads the state of the machine's extensions.
    pub fn extension_state(&self, store: &ExtensionStore, ledger: &Ledger) -> ExtensionState {
        ExtensionState {
            version: self.running,
            level: self.level.clone(),
            on_trial: self.on_trial,
            external_kernel: !self.boots_from_disk,
            ..store.read_state(ledger)
        }
    }

    /// Returns the keys that may sign releases and extensions.
    pub fn trusted_keys(&self, config: &MachineConfig) -> TrustedKeys {
        TrustedKeys::read(&self.roots_path, self.min_keys_serial, config)
    }

    /// Returns the extension level of the inactive slot, or an empty string if it is unknown.
    pub fn inactive_extension_level<'a>(&'a self, state: &'a ExtensionState) -> &'a str {
        match self
            .inactive
            .and_then(|version| state.working_sets.get(&version))
        {
            Some(working) if self.inactive_level.is_empty() => &working.level,
            _ => &self.inactive_level,
        }
    }

    /// Returns the set with which the inactive slot would boot, or the reason why it must not boot.
    pub fn set_for_inactive_version(
        &self,
        store: &ExtensionStore,
        ledger: &Ledger,
    ) -> Result<ExtensionSet, String> {
        let state = self.extension_state(store, ledger);
        let (version, level) = (
            self.inactive.unwrap_or_default(),
            self.inactive_extension_level(&state),
        );
        let set = if self.last_staged == self.inactive {
            state.set_for_upgrade(level)
        } else {
            state.set_for_rollback(version, level)
        };
        let set = set.map_err(|missing| missing.refusal_for(format!("version {version}")))?;
        let keys = ledger
            .next_boot_config()
            .map(|entry| self.trusted_keys(&entry.bundle.config));
        extension_boot::describe_unusable_set(store, &set, &keys.unwrap_or_default())
            .map_or(Ok(set), Err)
    }
}

/// Chooses and reads back the set for the inactive slot's boot entry. The config may have changed since
/// the preflight checks. Returns `None` on a machine that has never had extensions.
pub(super) fn verified_set_for_inactive_version(
    store: &ExtensionStore,
) -> anyhow::Result<Option<ExtensionSet>> {
    let ledger = match extension_boot::open_ledger() {
        // A rollback must work on a damaged machine.
        Err(_) if !store.exists() => return Ok(None),
        ledger => ledger.context("cannot read which extensions the config names")?,
    };
    let set = InstalledVersions::observe().set_for_inactive_version(store, &ledger);
    let set = set.map_err(|why| anyhow!(why))?;
    extension_boot::read_back(store, &set)?;
    Ok(store.exists().then_some(set))
}

/// Records the set of a new entry. Errors are only logged, because a rollback must work on a full disk.
pub(super) fn record_selected_set(
    store: &ExtensionStore,
    entry: &BootEntry,
    before: HealthSnapshot,
    is_rollback: bool,
) {
    let active = store
        .report()
        .map(|report| report.active_set())
        .unwrap_or_default();
    let Some(set) = entry
        .target
        .extensions
        .as_ref()
        .filter(|set| **set != active)
    else {
        return;
    };
    // After a rollback, prefer the restored builds. Otherwise the next reboot would activate the newer builds again.
    let mut rolled_back_to = set.0.values().filter(|_| is_rollback);
    let preferred = rolled_back_to
        .try_for_each(|id| store.prefer(id))
        .map_err(Into::into);
    if let Err(error) = preferred.and(extension_boot::record_trial(store, entry, before)) {
        tracing::warn!("{error:#}");
    }
}
