//! The facts that decide whether a takeover can finish. `plan` evaluates them.

use machine_plan::reconcile::config_change::ConfigConflict;

/// The effects of the last step of a takeover on kept workers and on cluster DNS.
#[derive(Debug, Clone, Default)]
pub struct TakeoverFinish {
    /// Why the labels that mark kept workers could not be read.
    pub labels_error: Option<String>,
    /// The setting with which a kept worker would lose an add-on.
    pub kept_worker_conflict: Option<ConfigConflict>,
    /// The reasons why cluster DNS would stop working.
    pub dns_conflicts: Vec<String>,
    /// The changes to cluster DNS that the operator may not expect.
    pub dns_warnings: Vec<String>,
}
