//! Rate-limits the automatic transfers of etcd leadership away from this machine, for example
//! because it holds the virtual IP.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long the trigger must persist before leadership is transferred. This ignores a virtual IP
/// that moves because an API server is flapping.
const ADDRESS_STABLE_FOR: Duration = Duration::from_secs(10);

/// The initial delay between two transfers. It doubles, up to [`MAX_BACKOFF`], whenever the next
/// transfer follows soon. Each transfer costs an election, and a member that keeps being re-elected
/// may have the only disk that is fast enough to lead.
const PAUSE: Duration = Duration::from_secs(60);
const LONGEST: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
struct Leaderships {
    here_since: Option<Instant>,
    last: Option<(Instant, Duration)>,
}

/// Tracks when etcd leadership was last transferred and how long the trigger for a transfer has
/// persisted. It is kept in memory only.
#[derive(Debug, Default)]
pub struct LeadershipBackoff(Mutex<Leaderships>);

impl LeadershipBackoff {
    /// Records an attempt to transfer leadership, whether or not it succeeds.
    pub fn note(&self) {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = match memory.last {
            Some((at, pause)) if at.elapsed() < 2 * pause => LONGEST.min(2 * pause),
            _ => PAUSE,
        };
        memory.last = Some((Instant::now(), pause));
    }

    /// Whether a transfer must wait, because the last one was too recent or the trigger has not
    /// persisted long enough.
    pub fn active(&self, here: bool) -> bool {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        memory.here_since = here.then(|| memory.here_since.unwrap_or_else(Instant::now));
        let stays = memory
            .here_since
            .is_some_and(|at| at.elapsed() >= ADDRESS_STABLE_FOR);
        !stays || memory.last.is_some_and(|(at, pause)| at.elapsed() < pause)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_that_passes_through_changes_nothing() {
        let leadership_backoff = LeadershipBackoff::default();
        assert!(leadership_backoff.active(true));
        advance(ADDRESS_STABLE_FOR / 2).await;
        assert!(leadership_backoff.active(false) && leadership_backoff.active(true));
        advance(ADDRESS_STABLE_FOR / 2).await;
        assert!(leadership_backoff.active(true), "the virtual IP was not held continuously");
        advance(ADDRESS_STABLE_FOR / 2).await;
        assert!(!leadership_backoff.active(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_comes_back_soon_is_sent_away_less_and_less_often() {
        let leadership_backoff = LeadershipBackoff::default();
        leadership_backoff.active(true);
        advance(ADDRESS_STABLE_FOR).await;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(!leadership_backoff.active(true));
            leadership_backoff.note();
            let begun = Instant::now();
            while leadership_backoff.active(true) {
                advance(PAUSE).await;
            }
            pauses.push(begun.elapsed());
        }
        let minutes: Vec<_> = pauses.iter().map(|pause| pause.as_secs() / 60).collect();
        assert_eq!(minutes, [1, 2, 4, 8, 16, 32, 60, 60]);
        // The backoff resets after a long time without a transfer. Losing the virtual IP does not
        // reset it.
        advance(2 * LONGEST).await;
        leadership_backoff.note();
        assert!(leadership_backoff.active(false));
        advance(PAUSE / 2).await;
        assert!(leadership_backoff.active(true));
        advance(PAUSE / 2).await;
        assert!(!leadership_backoff.active(true));
    }
}
