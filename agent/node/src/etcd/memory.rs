//! What this run of the agent remembers of etcd between looks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::membership::MemberId;
use tokio::time::Instant;

use super::leadership_backoff::LeadershipBackoff;
use super::quorum_history::QuorumHistory;
use super::writes::Writes;

/// One that has nothing to give back is not asked again at every look.
const LATELY: Duration = Duration::from_secs(600);

/// All of it.
#[derive(Debug, Default)]
pub struct EtcdMemory {
    /// Since when nobody answers.
    pub quorum: QuorumHistory,
    /// When leadership was handed over because of the virtual IP …
    pub virtual_ip: LeadershipBackoff,
    /// … and because of a slow disk.
    pub slow_disk: LeadershipBackoff,
    /// Whose databases were defragmented.
    pub defragmented: Defragmented,
    /// How long etcd's log takes to be on the disk.
    pub writes: Writes,
}

/// By member, when that was begun last.
#[derive(Debug, Default)]
pub struct Defragmented(Mutex<BTreeMap<MemberId, Instant>>);

impl Defragmented {
    /// It is begun now, whatever comes of it.
    pub fn note(&self, id: MemberId) {
        let mut begun = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        begun.insert(id, Instant::now());
    }

    /// Whose it was not long ago.
    pub fn lately(&self) -> BTreeSet<MemberId> {
        let mut begun = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        begun.retain(|_, at| at.elapsed() < LATELY);
        begun.keys().copied().collect()
    }
}
