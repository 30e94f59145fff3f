//! The records that a machine keeps about its extensions. Readers ignore fields that they do not know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ExtensionSet, RuntimeHandler};
use crate::health::snapshot::HealthSnapshot;

/// One build of an extension in a machine's store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredExtension {
    pub id: String,
    pub name: String,
    pub version: String,
    pub level: String,
    pub bytes: u64,
    /// When an operator last sent this build to the cluster, in Unix milliseconds.
    pub received_ms: i64,
    /// When this machine was last told to use this build. `None` if it only keeps the build.
    #[serde(default)]
    pub requested_ms: Option<i64>,
    /// Whether the build is for another CPU architecture. Only control planes store such builds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
}

/// The set with which an OS version last passed its health checks, or was first activated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkingSet {
    pub level: String,
    pub set: ExtensionSet,
}

/// A set that is on trial or has failed. The record is deleted when the trial passes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExtensionTrial {
    pub set: ExtensionSet,
    /// The number of the boot entry on trial. `None` if the set failed without an entry.
    pub entry: Option<u32>,
    /// The ID of the boot in which the entry was written.
    pub boot: String,
    /// The machine's health before the reboot.
    pub before: HealthSnapshot,
    /// Why the set failed. Empty if the machine crashed before it could store a reason.
    pub why: String,
}

/// Counts activations of a set that did not finish, because the machine crashed or lost power.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivationAttempts {
    pub set: ExtensionSet,
    pub count: u32,
}

impl ActivationAttempts {
    /// Returns the record to store before `set` is activated, or the reason why the machine must boot
    /// without the set. A trial boot gives up sooner, because it has a boot entry to roll back to.
    pub fn next(last: Option<Self>, set: &ExtensionSet, is_trial: bool) -> Result<Self, String> {
        let count = last
            .filter(|last| last.set == *set)
            .map_or(0, |last| last.count);
        if count >= if is_trial { 2 } else { 3 } {
            return Err(format!(
                "the machine crashed or lost power in {count} boots while it activated its extensions"
            ));
        }
        Ok(Self {
            set: set.clone(),
            count: count + 1,
        })
    }
}

/// The result of merging and activating the extensions in the current boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActivationReport {
    /// The set that this boot is meant to have.
    pub set: ExtensionSet,
    pub is_finished: bool,
    /// The extensions that are merged over `/usr`, by name.
    pub merged: BTreeMap<String, ActivatedExtension>,
    /// Why the other extensions of the set are not merged, by name.
    pub unmerged: BTreeMap<String, String>,
}

/// A merged extension, with the parts of its manifest that the agent needs later.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActivatedExtension {
    pub version: String,
    /// The kernel modules, each with the error that loading it gave.
    pub modules: BTreeMap<String, Option<String>>,
    pub units: Vec<String>,
    /// The names of the check commands, each with the error that it gave.
    pub commands: BTreeMap<String, Option<String>>,
    pub runtime_handlers: BTreeMap<String, RuntimeHandler>,
}

impl ActivationReport {
    /// Returns the builds that are merged.
    pub fn active_set(&self) -> ExtensionSet {
        let builds = self.set.0.iter();
        builds
            .filter(|(name, _)| self.merged.contains_key(*name))
            .collect()
    }

    /// Returns each extension of the set that is not merged, with the reason.
    pub fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.set.0.keys();
        let names = names.filter(|name| !self.merged.contains_key(*name));
        names.map(|name| {
            let why = self.unmerged.get(name).map(String::as_str);
            (
                name.as_str(),
                why.unwrap_or("its activation has not finished"),
            )
        })
    }
}
