//! Decides which extensions a machine merges now, and which it boots next.

use std::collections::BTreeMap;

use super::storage::StorageReport;
use super::{
    ActivationReport, ExtensionSet, ExtensionTrial, MissingExtensions, RuntimeHandler,
    StoredExtension, WorkingSet, choose_builds,
};
use crate::formats::os_version::OsVersion;

/// Everything that a machine knows about its extensions.
#[derive(Debug, Clone, Default)]
pub struct ExtensionState {
    /// Whether the machine has ever received an extension.
    pub has_store: bool,
    pub version: OsVersion,
    /// The level of the running OS image.
    pub level: String,
    /// The names in the config of the next boot.
    pub wanted: Vec<String>,
    /// The names in the first config that was active in this boot.
    pub wanted_at_boot: Vec<String>,
    pub stored: Vec<StoredExtension>,
    pub working_sets: BTreeMap<OsVersion, WorkingSet>,
    pub report: Option<ActivationReport>,
    pub storage: StorageReport,
    pub trial: Option<ExtensionTrial>,
    /// The ID of this boot.
    pub boot: String,
    /// Whether this boot has yet to pass its health checks.
    pub on_trial: bool,
    /// Whether a hypervisor or PXE provides the kernel, so that there are no boot entries.
    pub external_kernel: bool,
}

/// The part of [`ExtensionState`] that the desired state is rendered from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtensionFacts {
    /// The set for a boot entry that names none. `None` if the machine has never had an extension.
    pub default_set: Option<ExtensionSet>,
    /// The version of each active extension, by name.
    pub versions: BTreeMap<String, String>,
    pub runtime_handlers: BTreeMap<String, RuntimeHandler>,
    /// Whether the machine booted without an extension that it should have, or lacks a volume or an extension's storage.
    pub is_incomplete: bool,
    /// Whether this boot's set has yet to pass its health checks.
    pub on_trial: bool,
}

impl ExtensionState {
    /// Returns the builds that are merged over `/usr`.
    pub fn active_set(&self) -> ExtensionSet {
        let report = self.report.as_ref();
        report.map(ActivationReport::active_set).unwrap_or_default()
    }

    fn working_set(&self, version: OsVersion, level: &str) -> ExtensionSet {
        let working = self.working_sets.get(&version);
        let working = working.filter(|working| working.level == level);
        working
            .map(|working| working.set.clone())
            .unwrap_or_default()
    }

    /// Returns the set for the next boot of the running OS version.
    pub fn next_set(&self) -> Result<ExtensionSet, MissingExtensions> {
        self.set_for_upgrade(&self.level)
    }

    /// Returns the set for an upgrade to an OS image of this level.
    pub fn set_for_upgrade(&self, level: &str) -> Result<ExtensionSet, MissingExtensions> {
        let current = match self.report.as_ref().filter(|report| !report.set.is_empty()) {
            Some(report) => report.set.clone(),
            None => self.working_set(self.version, &self.level),
        };
        choose_builds(&self.wanted, level, &self.stored, &current)
    }

    /// Returns the set for a rollback, which has the builds that `version` last ran with.
    pub fn set_for_rollback(
        &self,
        version: OsVersion,
        level: &str,
    ) -> Result<ExtensionSet, MissingExtensions> {
        let unrequested = self.stored.iter().map(|build| StoredExtension {
            requested_ms: None,
            ..build.clone()
        });
        let (stored, working): (Vec<_>, _) =
            (unrequested.collect(), self.working_set(version, level));
        choose_builds(&self.wanted, level, &stored, &working)
    }

    /// Whether this boot is the trial of its set.
    pub fn is_set_on_trial(&self) -> bool {
        let is_from_earlier_boot =
            |trial: &ExtensionTrial| trial.entry.is_some() && trial.boot != self.boot;
        self.on_trial && self.trial.as_ref().is_some_and(is_from_earlier_boot)
    }

    /// Returns the last set that failed on this machine, with the reason.
    pub fn failed_set(&self) -> Option<(&ExtensionSet, &str)> {
        let trial = self.trial.as_ref()?;
        let is_active = self.report.is_some() && trial.set == self.active_set();
        match trial.why.as_str() {
            _ if is_active => None,
            "" if trial.boot == self.boot || self.on_trial => None,
            "" => Some((
                &trial.set,
                "the machine crashed or hung each time that it booted with these extensions",
            )),
            why => Some((&trial.set, why)),
        }
    }

    /// Returns why the next set is not tried again, if it has failed before.
    pub fn refusal(&self) -> Option<&str> {
        let (failed, why) = self.failed_set()?;
        (self.next_set().ok()? == *failed).then_some(why)
    }

    /// Returns the set that a reboot would try, if that differs from the active set.
    pub fn pending_set(&self) -> Option<ExtensionSet> {
        let next = self.next_set().ok()?;
        (next != self.active_set() && self.refusal().is_none()).then_some(next)
    }

    /// Describes the change that waits for a reboot, if there is one.
    pub fn describe_pending_change(&self) -> Option<String> {
        let next = self.pending_set()?;
        let report = self.report.as_ref();
        let is_activating = report.is_some_and(|report| !report.is_finished);
        (!is_activating).then(|| {
            let change = self.active_set().describe_change_to(&next);
            format!("machine.extensions: machinectl reboot will {change}")
        })
    }

    /// Returns the set for a boot entry that names none, such as that of a newly installed OS.
    ///
    /// A machine that has no working set takes the set from its config without a trial boot, also if
    /// the files arrive later in the boot. A config change in this boot always needs a reboot.
    pub fn default_set(&self) -> ExtensionSet {
        let working = self.working_set(self.version, &self.level);
        let follows_config = (self.external_kernel || working.is_empty())
            && (!self.wanted_at_boot.is_empty() || self.wanted.is_empty())
            && self.refusal().is_none();
        self.next_set()
            .ok()
            .filter(|_| follows_config)
            .unwrap_or(working)
    }

    /// Returns the names in the config for which the store has no build of the running level.
    pub fn missing_names(&self) -> Vec<String> {
        self.next_set()
            .err()
            .map(|missing| missing.names)
            .unwrap_or_default()
    }

    /// Returns the IDs of working sets that are no longer stored, because they were damaged.
    pub fn lost_ids(&self) -> impl Iterator<Item = &String> {
        let ids = self
            .working_sets
            .values()
            .flat_map(|working| working.set.0.values());
        ids.filter(|id| self.stored.iter().all(|build| build.id != **id))
    }

    pub fn facts(&self) -> ExtensionFacts {
        let merged = || self.report.iter().flat_map(|report| &report.merged);
        let (active, missing) = (self.active_set(), self.missing_names());
        let in_boot_set = |name: &String| {
            self.report
                .iter()
                .any(|report| report.set.0.contains_key(name))
        };
        // An extension that was added to a running machine is not missed before the reboot. Otherwise
        // one edit of all configs would stop all scheduling.
        let is_missed = |name: &String| {
            !active.0.contains_key(name)
                && self.wanted.contains(name)
                && (in_boot_set(name) || (!missing.is_empty() && active.is_empty()))
        };
        ExtensionFacts {
            default_set: self.has_store.then(|| self.default_set()),
            versions: merged()
                .map(|(name, extension)| (name.clone(), extension.version.clone()))
                .collect(),
            runtime_handlers: merged()
                .flat_map(|(_, extension)| extension.runtime_handlers.clone())
                .collect(),
            is_incomplete: self.wanted_at_boot.iter().any(is_missed) || self.storage.needs_taint(),
            on_trial: self.is_set_on_trial(),
        }
    }
}
