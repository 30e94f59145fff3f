//! Rate-limits the automatic transfers of etcd leadership away from this machine, for example
//! because it holds the virtual IP.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long the trigger must persist before leadership is transferred. This ignores a virtual IP
/// that moves because an API server is flapping.
const TRIGGER_STABLE_FOR: Duration = Duration::from_secs(10);

/// The initial delay between two transfers. It doubles, up to [`MAX_BACKOFF`], whenever the next
/// transfer follows soon. Each transfer costs an election, and a member that keeps being re-elected
/// may have the only disk that is fast enough to lead.
const INITIAL_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
struct BackoffState {
    triggered_since: Option<Instant>,
    last_transfer: Option<(Instant, Duration)>,
}

/// Tracks when etcd leadership was last transferred and how long the trigger for a transfer has
/// persisted. It is kept in memory only.
#[derive(Debug, Default)]
pub struct LeaderTransferBackoff(Mutex<BackoffState>);

impl LeaderTransferBackoff {
    /// Records an attempt to transfer leadership, whether or not it succeeds.
    pub fn record_attempt(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = match state.last_transfer {
            Some((at, pause)) if at.elapsed() < 2 * pause => MAX_BACKOFF.min(2 * pause),
            _ => INITIAL_BACKOFF,
        };
        state.last_transfer = Some((Instant::now(), pause));
    }

    /// Whether a transfer must wait, because the last one was too recent or the trigger has not
    /// persisted long enough.
    pub fn should_delay_transfer(&self, triggered: bool) -> bool {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.triggered_since =
            triggered.then(|| state.triggered_since.unwrap_or_else(Instant::now));
        let is_stable = state
            .triggered_since
            .is_some_and(|at| at.elapsed() >= TRIGGER_STABLE_FOR);
        !is_stable
            || state
                .last_transfer
                .is_some_and(|(at, pause)| at.elapsed() < pause)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn leadership_transfer_waits_until_the_virtual_ip_has_been_held_continuously() {
        let leadership_backoff = LeaderTransferBackoff::default();
        assert!(leadership_backoff.should_delay_transfer(true));
        advance(TRIGGER_STABLE_FOR / 2).await;
        assert!(
            leadership_backoff.should_delay_transfer(false)
                && leadership_backoff.should_delay_transfer(true)
        );
        advance(TRIGGER_STABLE_FOR / 2).await;
        assert!(
            leadership_backoff.should_delay_transfer(true),
            "the virtual IP was not held continuously"
        );
        advance(TRIGGER_STABLE_FOR / 2).await;
        assert!(!leadership_backoff.should_delay_transfer(true));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_leadership_transfers_back_off_exponentially_to_one_hour() {
        let leadership_backoff = LeaderTransferBackoff::default();
        leadership_backoff.should_delay_transfer(true);
        advance(TRIGGER_STABLE_FOR).await;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(!leadership_backoff.should_delay_transfer(true));
            leadership_backoff.record_attempt();
            let begun = Instant::now();
            while leadership_backoff.should_delay_transfer(true) {
                advance(INITIAL_BACKOFF).await;
            }
            pauses.push(begun.elapsed());
        }
        let minutes: Vec<_> = pauses.iter().map(|pause| pause.as_secs() / 60).collect();
        assert_eq!(minutes, [1, 2, 4, 8, 16, 32, 60, 60]);
        // The backoff resets after a long time without a transfer. Losing the virtual IP does not
        // reset it.
        advance(2 * MAX_BACKOFF).await;
        leadership_backoff.record_attempt();
        assert!(leadership_backoff.should_delay_transfer(false));
        advance(INITIAL_BACKOFF / 2).await;
        assert!(leadership_backoff.should_delay_transfer(true));
        advance(INITIAL_BACKOFF / 2).await;
        assert!(!leadership_backoff.should_delay_transfer(true));
    }
}
