//! What a look sees of orders.

use serde::Serialize;

use super::Probe;
use crate::order::EtcdOrder;

/// What people have ordered, and how far it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct OrdersSeen {
    /// Whether this run of the agent carries out an order to go down.
    pub going_down: bool,
    /// What of the control plane here is to end for it: pods have left, and nothing else of the machine
    /// stops before.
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
