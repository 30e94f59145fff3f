//! The in-memory state about etcd that the agent keeps between reconcile passes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::etcd::membership::MemberId;
use tokio::time::Instant;

use super::leadership_backoff::LeaderTransferBackoff;
use super::quorum_history::QuorumHistory;
use super::writes::WriteLatencyMonitor;

/// The minimum time between defragmentations of one member, so that a member with no space to free
/// is not defragmented in every pass.
const DEFRAG_COOLDOWN: Duration = Duration::from_secs(600);

/// The state about etcd that is kept between reconcile passes and lost when the agent restarts.
#[derive(Debug, Default)]
pub struct EtcdReconcilerState {
    /// Tracks how long no voter has responded.
    pub quorum: QuorumHistory,
    /// The backoff for leadership transfers that are triggered by holding the virtual IP.
    pub virtual_ip: LeaderTransferBackoff,
    /// The backoff for leadership transfers that are triggered by a slow disk.
    pub slow_disk: LeaderTransferBackoff,
    /// The members that were recently defragmented.
    pub defragmented: DefragHistory,
    /// Tracks the fsync latency of etcd's write-ahead log.
    pub writes: WriteLatencyMonitor,
}

/// Records when the last defragmentation of each etcd member started.
#[derive(Debug, Default)]
pub struct DefragHistory(Mutex<BTreeMap<MemberId, Instant>>);

impl DefragHistory {
    /// Records an attempt to defragment a member, whether or not it succeeds.
    pub fn record_defrag_attempt(&self, id: MemberId) {
        let mut started = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        started.insert(id, Instant::now());
    }

    /// Returns the members whose defragmentation started within [`DEFRAG_COOLDOWN`].
    pub fn recently_defragmented(&self) -> BTreeSet<MemberId> {
        let mut started = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        started.retain(|_, at| at.elapsed() < DEFRAG_COOLDOWN);
        started.keys().copied().collect()
    }
}
