//! Since when etcd's members are silent, who have answered before.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::membership::Member;
use machine_plan::observed::Probe;
use tokio::time::Instant;

/// What is silent for longer is taken for gone: a member that stalls, or was killed and comes back, has answered
/// by then, as has a leader's successor.
const LASTS: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
enum MemberSilence {
    #[default]
    Nobody,
    Answered,
    SilentSince(Instant),
}

/// This run's memory of it.
#[derive(Debug, Default)]
pub struct QuorumHistory(Mutex<MemberSilence>);

impl QuorumHistory {
    /// Whether they answered before, and have not for a moment. A settled machine looks every few minutes, so
    /// what counts is the first look that hears nobody, and not the last that heard somebody.
    pub fn recently_lost(&self, members: &Probe<Vec<Member>>) -> bool {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (members, &*memory) {
            (Probe::Seen(_), _) => *memory = MemberSilence::Answered,
            // There is nobody to ask: an end that was ordered.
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
            "nobody was heard in this run"
        );
        assert!(!quorum_history.recently_lost(&Probe::Seen(Vec::new())));
        // As long as a settled machine rests.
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
