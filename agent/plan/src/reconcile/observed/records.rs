//! The inputs of the `settings` and `versions` stages: the ledger's records, and how long each
//! change has been on trial.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine_config::ComponentKind;

use crate::reconcile::extra_settings::{ExtraSettingsHistory, LastGoodExtraSettings};
use crate::upgrade::minor_versions::PinnedVersions;

/// The stored Kubernetes and etcd minor versions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedVersionPins {
    pub stored: PinnedVersions,
    /// Whether the record's second copy is outdated, because a write was interrupted.
    pub copy_is_outdated: bool,
    /// How long an API server with a new minor version has been failing without interruption.
    pub api_server_failing_for: Duration,
}

/// The evidence on whether each component accepts its extra settings.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedExtraSettings {
    pub history: ExtraSettingsHistory,
    /// The entry that the history gets for a component that works with the active config.
    pub active: LastGoodExtraSettings,
    pub crash_loops: BTreeMap<ComponentKind, ComponentCrashLoop>,
    /// The progress that the previous reconcile pass left.
    pub trials: ExtraSettingsTrialProgress,
    /// The time of the observation on a monotonic clock.
    pub now: Duration,
}

/// The facts about a component that keeps crashing.
#[derive(Debug, Clone, PartialEq)]
pub struct ComponentCrashLoop {
    /// The last lines of the component's log.
    pub log: Vec<String>,
    /// Whether the component's fallback settings differ from those in the active config.
    pub has_other_settings: bool,
}

/// The progress of each component's trial of its extra settings. The progress is kept in memory, so
/// the trials start again when the agent restarts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ExtraSettingsTrialProgress {
    pub uptimes: BTreeMap<ComponentKind, ComponentUptime>,
    /// The components whose settings were just replaced, but which still count as crash-looping
    /// because of earlier crashes.
    pub just_reverted: BTreeSet<ComponentKind>,
}

/// A period in which a component has been healthy and has not restarted.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ComponentUptime {
    pub generation: u64,
    pub restarts: u32,
    /// The start of the period on a monotonic clock.
    pub since: Duration,
}
