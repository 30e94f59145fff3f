//! Distinguishes a brief loss of etcd quorum from a lasting one.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::etcd::membership::EtcdMember;
use machine_plan::health::probe::Probe;
use tokio::time::Instant;

/// How long a loss of quorum counts as temporary. Within this time a stalled or restarted member
/// responds again, or a new leader is elected.
const QUORUM_GRACE_PERIOD: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
enum QuorumState {
    #[default]
    NoCluster,
    Responding,
    LostSince(Instant),
}

/// Remembers whether etcd has responded since the agent started, and when it stopped responding.
#[derive(Debug, Default)]
pub struct QuorumHistory(Mutex<QuorumState>);

impl QuorumHistory {
    /// Whether etcd responded earlier and stopped only recently. The time counts from the first
    /// failed query and not the last successful one, because a settled machine queries only every
    /// few minutes.
    pub fn was_quorum_recently_lost(&self, members: &Probe<Vec<EtcdMember>>) -> bool {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (members, &*state) {
            (Probe::Seen(_), _) => *state = QuorumState::Responding,
            // There is no member to query, so etcd was stopped on request.
            (Probe::Absent, _) => *state = QuorumState::NoCluster,
            (Probe::Unreadable(_), QuorumState::NoCluster) => {}
            (Probe::Unreadable(_), QuorumState::Responding) => {
                *state = QuorumState::LostSince(Instant::now());
                return true;
            }
            (Probe::Unreadable(_), QuorumState::LostSince(at)) => {
                return at.elapsed() < QUORUM_GRACE_PERIOD;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn quorum_counts_as_recently_lost_only_shortly_after_etcd_stops_responding() {
        let (quorum_history, silent) = (
            QuorumHistory::default(),
            Probe::Unreadable("silent".to_owned()),
        );
        assert!(
            !quorum_history.was_quorum_recently_lost(&silent),
            "etcd has not responded since the agent started"
        );
        assert!(!quorum_history.was_quorum_recently_lost(&Probe::Seen(Vec::new())));
        // A settled machine waits this long between reconcile passes.
        tokio::time::advance(5 * QUORUM_GRACE_PERIOD).await;
        assert!(quorum_history.was_quorum_recently_lost(&silent));
        tokio::time::advance(QUORUM_GRACE_PERIOD / 2).await;
        assert!(quorum_history.was_quorum_recently_lost(&silent));
        tokio::time::advance(QUORUM_GRACE_PERIOD / 2).await;
        assert!(!quorum_history.was_quorum_recently_lost(&silent), "gone");
        assert!(!quorum_history.was_quorum_recently_lost(&Probe::Seen(Vec::new())));
        assert!(
            !quorum_history.was_quorum_recently_lost(&Probe::Absent)
                && !quorum_history.was_quorum_recently_lost(&silent)
        );
    }
}
