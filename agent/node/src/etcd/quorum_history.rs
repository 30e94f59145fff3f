//! Distinguishes a brief loss of etcd quorum from a lasting one.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::membership::Member;
use machine_plan::observed::Probe;
use tokio::time::Instant;

/// How long a loss of quorum counts as temporary. Within this time a stalled or restarted member
/// responds again, or a new leader is elected.
const LASTS: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
enum MemberSilence {
    #[default]
    Nobody,
    Answered,
    SilentSince(Instant),
}

/// Remembers whether etcd has responded since the agent started, and when it stopped responding.
#[derive(Debug, Default)]
pub struct QuorumHistory(Mutex<MemberSilence>);

impl QuorumHistory {
    /// Whether etcd responded earlier and stopped only recently. The time counts from the first
    /// failed query and not the last successful one, because a settled machine queries only every
    /// few minutes.
    pub fn recently_lost(&self, members: &Probe<Vec<Member>>) -> bool {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (members, &*memory) {
            (Probe::Seen(_), _) => *memory = MemberSilence::Answered,
            // There is no member to query, so etcd was stopped on request.
            (Probe::Absent, _) => *memory = MemberSilence::Nobody,
            (Probe::Unreadable(_), MemberSilence::Nobody) => {}
            (Probe::Unreadable(_), MemberSilence::Answered) => {
                *memory = MemberSilence::SilentSince(Instant::now());
                return true;
            }
            (Probe::Unreadable(_), MemberSilence::SilentSince(at)) => return at.elapsed() < LASTS,
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_who_was_heard_lately_falters() {
        let (quorum_history, silent) = (
            QuorumHistory::default(),
            Probe::Unreadable("silent".to_owned()),
        );
        assert!(
            !quorum_history.recently_lost(&silent),
            "etcd has not responded since the agent started"
        );
        assert!(!quorum_history.recently_lost(&Probe::Seen(Vec::new())));
        // A settled machine waits this long between reconcile passes.
        tokio::time::advance(5 * LASTS).await;
        assert!(quorum_history.recently_lost(&silent));
        tokio::time::advance(LASTS / 2).await;
        assert!(quorum_history.recently_lost(&silent));
        tokio::time::advance(LASTS / 2).await;
        assert!(!quorum_history.recently_lost(&silent), "gone");
        assert!(!quorum_history.recently_lost(&Probe::Seen(Vec::new())));
        assert!(
            !quorum_history.recently_lost(&Probe::Absent) && !quorum_history.recently_lost(&silent)
        );
    }
}
