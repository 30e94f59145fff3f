//! The time limit for an operation that starts with a drain.

use std::cell::Cell;
use std::time::Duration;

use machine_plan::formats::stable_text::DRAIN_PROGRESS_PREFIX;
use tokio::time::Instant;

/// How long a command waits for a reboot, an upgrade or a reset.
#[derive(Clone, Copy, Debug)]
pub struct OperationTimeout {
    /// The time allowed for the drain and everything after it.
    pub duration: Duration,
    /// Whether the time starts again when the drain makes progress. A user's `--timeout` does not.
    pub restarts_on_progress: bool,
}

impl From<Duration> for OperationTimeout {
    fn from(duration: Duration) -> Self {
        Self {
            duration,
            restarts_on_progress: false,
        }
    }
}

/// An [`OperationTimeout`] that is running.
#[derive(Debug)]
pub struct OperationDeadline {
    timeout: OperationTimeout,
    started: Cell<Instant>,
}

impl OperationDeadline {
    pub(super) fn start(timeout: OperationTimeout) -> Self {
        Self {
            timeout,
            started: Cell::new(Instant::now()),
        }
    }

    /// Returns the time until the deadline, or zero if the deadline has passed.
    pub fn remaining(&self) -> Duration {
        self.timeout
            .duration
            .saturating_sub(self.started.get().elapsed())
    }

    pub(super) fn record_event(&self, message: &str) {
        if self.timeout.restarts_on_progress && message.starts_with(DRAIN_PROGRESS_PREFIX) {
            self.started.set(Instant::now());
        }
    }

    /// Runs `work`, which may move the deadline. Returns `None` if the deadline passes first.
    pub(super) async fn run<T>(&self, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
        loop {
            let result = tokio::time::timeout(self.remaining(), &mut work).await.ok();
            if result.is_some() || self.remaining().is_zero() {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_drain_progress_extends_the_default_timeout() {
        for (restarts_on_progress, event, finishes) in [
            (true, DRAIN_PROGRESS_PREFIX, true),
            (true, "cannot evict db/pg-1", false),
            (false, DRAIN_PROGRESS_PREFIX, false),
        ] {
            let duration = Duration::from_secs(60);
            let deadline = OperationDeadline::start(OperationTimeout {
                duration,
                restarts_on_progress,
            });
            let drain = Box::pin(async {
                for _ in 0..4 {
                    tokio::time::sleep(Duration::from_secs(40)).await;
                    deadline.record_event(event);
                }
            });
            assert_eq!(deadline.run(drain).await.is_some(), finishes, "{event}");
        }
    }
}
