//! The record of which extra settings each component has run with, and which made it crash.

use std::collections::BTreeMap;

use machine_config::{ComponentKind, KubernetesVersion};
use serde::{Deserialize, Serialize};

/// The stored history of which extra settings worked for each component and which did not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraSettingsHistory {
    /// The format version of the stored record, which the ledger sets.
    pub version: u32,
    /// The last settings with which each component ran successfully, by component name.
    pub ran: BTreeMap<String, LastGoodExtraSettings>,
    /// The settings with which each component crashed, by component name.
    pub refused: BTreeMap<String, CrashingExtraSettings>,
}

impl ExtraSettingsHistory {
    /// Whether the component has crashed with the extra settings of this config generation.
    pub fn has_crashed_with(&self, component: ComponentKind, generation: u64) -> bool {
        let crashing = self.refused.get(component.binary_name());
        crashing.is_some_and(|crashing| crashing.generation == generation)
    }
}

/// Identifies the extra settings with which a component ran successfully.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGoodExtraSettings {
    /// The config generation that contained the settings.
    pub generation: u64,
    /// The image's Kubernetes version at the time. Another version may reject the same settings.
    pub kubernetes: Option<String>,
}

impl LastGoodExtraSettings {
    /// Creates a record for `generation` and the running image's Kubernetes version.
    pub fn new(generation: u64, image: Option<KubernetesVersion>) -> Self {
        Self {
            generation,
            kubernetes: image.map(|version| version.to_string()),
        }
    }
}

/// Identifies the extra settings with which a component crashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashingExtraSettings {
    /// The config generation that contained the settings. The settings of a later generation are
    /// tried again.
    pub generation: u64,
    /// The component's last log lines before it exited.
    pub log: Vec<String>,
}
