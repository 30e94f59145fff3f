//! The observed state of requested operations: reboots, upgrades, resets, etcd operations and the
//! bootstrap.

use std::time::Duration;

use serde::Serialize;

use crate::etcd::operation::EtcdOperation;
use crate::health::probe::Probe;
use crate::kube::drain::DrainProgress;
use crate::operation::MachineOperation;

/// The operations that operators have requested on this machine, and their progress.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedOperations {
    /// The pending reboot, shutdown, upgrade or reset, if any.
    #[serde(rename = "machine_order")]
    pub machine: Option<PendingOperation>,
    /// Whether an operation that takes the machine down is pending or is being requested.
    pub going_down: bool,
    /// The control plane static pods that have been stopped for the pending operation.
    pub retire: StoppedControlPlanePods,
    /// The most recent etcd operation, whether completed or not.
    #[serde(rename = "etcd_order")]
    pub etcd: Probe<EtcdOperation>,
    /// The progress of the data restore, if the etcd operation is a recovery.
    pub restored: EtcdRestoreProgress,
    /// Whether an etcd process has this machine's data open. Probed only while an etcd operation is
    /// pending.
    pub etcd_runs: Probe<()>,
    /// Whether the ledger contains an unfinished bootstrap request.
    pub bootstrap_ordered: bool,
    /// When the bootstrap was requested, in Unix seconds; 0 if it never was.
    pub bootstrap_since: i64,
    /// Whether the bootstrap was requested in an earlier boot.
    pub bootstrap_earlier: bool,
    /// Whether this machine has ever completed a bootstrap.
    pub bootstrap_done: bool,
}

impl ObservedOperations {
    /// Whether a pending reset removes the machine from its cluster.
    pub fn is_leaving_cluster(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(|open| open.order.verb.leaves_etcd_cluster())
    }
}

/// A pending machine operation, and its progress in this run of the agent. After an agent restart
/// the steps are repeated, so each must tolerate being done already.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct PendingOperation {
    /// The stored record of the operation.
    pub order: MachineOperation,
    /// The state of the drain after its latest eviction pass.
    pub drain: Option<DrainProgress>,
    /// The time since the operation's last step.
    pub idle: Duration,
    /// Whether systemd has started the shutdown, after which the operation cannot be cancelled.
    pub committed: bool,
}

impl PendingOperation {
    /// Whether the drain has ended, because the pods are gone or the time is up.
    pub fn is_drained(&self) -> bool {
        self.drain
            .as_ref()
            .is_some_and(DrainProgress::is_finished_or_timed_out)
    }
}

/// The progress of restoring etcd's data during a recovery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum EtcdRestoreProgress {
    /// No complete restored data exists yet.
    #[default]
    Nothing,
    /// The restored data is complete, in a directory next to the old data.
    Whole,
    /// The restored data has replaced etcd's old data.
    InPlace,
}

/// The control plane static pods that are stopped before a machine goes down. Each variant includes
/// the earlier variants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoppedControlPlanePods {
    /// No static pods are stopped.
    #[default]
    Nothing,
    /// The controller manager and the scheduler are stopped.
    Controllers,
    /// The API server is stopped as well.
    ApiServer,
}
