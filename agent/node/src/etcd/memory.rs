//! The in-memory state about etcd that the agent keeps between reconcile passes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::membership::MemberId;
use tokio::time::Instant;

use super::leadership_backoff::LeadershipBackoff;
use super::quorum_history::QuorumHistory;
use super::writes::Writes;

/// The minimum time between defragmentations of one member, so that a member with no space to free
/// is not defragmented in every pass.
const LATELY: Duration = Duration::from_secs(600);

/// The state about etcd that is kept between reconcile passes and lost when the agent restarts.
#[derive(Debug, Default)]
pub struct EtcdMemory {
    /// Tracks how long no voter has responded.
    pub quorum: QuorumHistory,
    /// The backoff for leadership transfers that are triggered by holding the virtual IP.
    pub virtual_ip: LeadershipBackoff,
    /// The backoff for leadership transfers that are triggered by a slow disk.
    pub slow_disk: LeadershipBackoff,
    /// The members that were recently defragmented.
    pub defragmented: Defragmented,
    /// Tracks the fsync latency of etcd's write-ahead log.
    pub writes: Writes,
}

/// Records when the last defragmentation of each etcd member started.
#[derive(Debug, Default)]
pub struct Defragmented(Mutex<BTreeMap<MemberId, Instant>>);

impl Defragmented {
    /// Records an attempt to defragment a member, whether or not it succeeds.
    pub fn note(&self, id: MemberId) {
        let mut begun = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        begun.insert(id, Instant::now());
    }

    /// Returns the members whose defragmentation started within [`DEFRAG_COOLDOWN`].
    pub fn lately(&self) -> BTreeSet<MemberId> {
        let mut begun = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        begun.retain(|_, at| at.elapsed() < LATELY);
        begun.keys().copied().collect()
    }
}
