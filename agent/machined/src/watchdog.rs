//! Feeds systemd's watchdog while the agent is alive: its single thread is responsive, and the
//! reconciler, once started, has begun a pass recently.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How often to notify systemd's watchdog. The unit's `WatchdogSec` is several times this.
const FEED_INTERVAL: Duration = Duration::from_secs(30);

/// The longest that a reconcile pass, including its actions and the pause after it, may take before
/// the agent counts as hung. A unit restart may take three minutes, and the pause five.
const MAX_PASS_DURATION: Duration = Duration::from_secs(1200);

/// Detects a hung reconciler. Holds the time of its last heartbeat, which is `None` until the
/// reconciler starts.
#[derive(Clone, Default)]
pub struct ReconcilerWatchdog(Arc<Mutex<Option<Instant>>>);

impl ReconcilerWatchdog {
    /// Records that a reconcile pass is starting.
    pub fn heartbeat(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn is_healthy(&self, now: Instant) -> bool {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_none_or(|last| now.saturating_duration_since(last) < MAX_PASS_DURATION)
    }

    /// Notifies systemd's watchdog periodically, as long as the reconciler is not hung. Never
    /// returns.
    pub async fn feed_systemd_while_healthy(self) {
        loop {
            if self.is_healthy(Instant::now()) {
                // The error is ignored, because there is no notification socket outside systemd.
                drop(sd_notify::notify(&[sd_notify::NotifyState::Watchdog]));
            } else {
                tracing::error!(
                    "the reconciler appears hung: it has not started a pass for {} s",
                    MAX_PASS_DURATION.as_secs()
                );
            }
            tokio::time::sleep(FEED_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_is_not_fed_while_the_reconciler_hangs() {
        let watchdog = ReconcilerWatchdog::default();
        let now = Instant::now();
        assert!(
            watchdog.is_healthy(now + 10 * MAX_PASS_DURATION),
            "the reconciler has not started yet"
        );
        watchdog.heartbeat();
        assert!(watchdog.is_healthy(now + MAX_PASS_DURATION / 2));
        assert!(!watchdog.is_healthy(now + 2 * MAX_PASS_DURATION));
    }
}
