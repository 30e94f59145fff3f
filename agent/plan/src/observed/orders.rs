//! What a look sees of orders.

use std::time::Duration;

use serde::Serialize;

use super::Probe;
use crate::machine_order::MachineOrder;
use crate::order::EtcdOrder;

/// What people have ordered, and how far it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct OrdersSeen {
    /// The open order to go down.
    #[serde(rename = "machine_order")]
    pub machine: Option<OpenOrder>,
    /// Whether there is one, or one is being asked for.
    pub going_down: bool,
    /// What of the control plane here has ended for it.
    pub retire: Retire,
    /// The last order about etcd, carried out or not.
    #[serde(rename = "etcd_order")]
    pub etcd: Probe<EtcdOrder>,
    /// How far that order's new data is.
    pub restored: Restored,
    /// While such an order is open: whether an etcd has this machine's data open.
    pub etcd_runs: Probe<()>,
    /// Whether a bootstrap order is in the ledger and not finished.
    pub bootstrap_ordered: bool,
    /// When it was, in Unix seconds; 0 where it never was.
    pub bootstrap_since: i64,
    /// Whether that was given in an earlier boot.
    pub bootstrap_earlier: bool,
    /// Whether a bootstrap order was carried out once.
    pub bootstrap_done: bool,
}

impl OrdersSeen {
    /// Whether the machine is to leave its cluster by a reset.
    pub fn leaves(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(|open| open.order.verb.leaves())
    }
}

/// An order, and what this run of the agent has seen of it. Another run repeats the steps, each of which may be done already.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct OpenOrder {
    /// The record.
    pub order: MachineOrder,
    /// The last pass of evictions.
    pub drain: Option<Drain>,
    /// Since its last step.
    pub idle: Duration,
    /// Whether systemd has taken over: nothing calls it off any more.
    pub committed: bool,
}

impl OpenOrder {
    /// Whether pods have left, or their time is over.
    pub fn drained(&self) -> bool {
        self.drain.as_ref().is_some_and(Drain::is_over)
    }
}

/// The state of a drain after its latest pass.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Drain {
    /// The time since the drain started.
    pub lasted: Duration,
    /// Pods that have yet to leave.
    pub left: Vec<String>,
    /// The refusals that keep the machine up.
    pub held: Vec<String>,
    /// Volumes that have yet to detach.
    pub volumes: Vec<String>,
    /// The value of `lasted` at which the drain ends if nothing changes.
    pub deadline: Duration,
}

impl Drain {
    /// Whether there is nothing left to wait for, or the time is up.
    pub fn is_over(&self) -> bool {
        self.lasted >= self.deadline
    }
}

/// How far a recovery's new data is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restored {
    /// Not there as a whole.
    #[default]
    Nothing,
    /// Made, beside the old.
    Whole,
    /// etcd's data from now on.
    InPlace,
}

/// Which static pods end before a machine goes down, in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Retire {
    /// None.
    #[default]
    Nothing,
    /// Controller manager and scheduler.
    Controllers,
    /// The API server too.
    ApiServer,
}
