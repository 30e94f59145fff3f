//! Repeats a request until it has a final result or a timeout expires.

use std::time::Duration;

use tokio::time::Instant;

use super::ProgressPrinter;

/// The result of one attempt of [`ProgressPrinter::poll_until_finished`].
#[derive(Debug)]
pub enum PollOutcome<T> {
    /// The wait ends with this result, which may be an error.
    Finished(T),
    /// Another attempt is needed.
    Pending {
        /// Subjects and their states, each of which is printed if it has changed.
        states: Vec<(String, String)>,
        /// The result of the wait if no time is left for another attempt.
        on_timeout: T,
    },
}

impl ProgressPrinter {
    /// Repeats `attempt` with a pause of `interval`, and prints "still waiting for `subject`"
    /// reminders. The timeout never interrupts an attempt, so an attempt may change a machine, and
    /// needs a time limit of its own.
    pub async fn poll_until_finished<T>(
        &mut self,
        subject: &str,
        interval: Duration,
        timeout: Duration,
        mut attempt: impl AsyncFnMut() -> PollOutcome<T>,
    ) -> T {
        let started = Instant::now();
        loop {
            let outcome = self
                .run_with_still_waiting_messages(subject, Box::pin(attempt()))
                .await;
            match outcome {
                PollOutcome::Finished(result) => return result,
                PollOutcome::Pending { states, on_timeout } => {
                    for (name, state) in &states {
                        self.print_if_changed(name, state);
                    }
                    if started.elapsed() >= timeout {
                        return on_timeout;
                    }
                }
            }
            self.pause_between_polls(subject, interval).await;
        }
    }

    /// Repeats a read-only `query` until it returns a value. Returns `None` as soon as the timeout
    /// expires, even during a query.
    pub async fn poll_until_some<T>(
        &mut self,
        subject: &str,
        interval: Duration,
        timeout: Duration,
        query: impl AsyncFn() -> Option<T>,
    ) -> Option<T> {
        let attempt = async || match query().await {
            None => PollOutcome::Pending {
                states: Vec::new(),
                on_timeout: None,
            },
            found => PollOutcome::Finished(found),
        };
        let polling = Box::pin(self.poll_until_finished(subject, interval, timeout, attempt));
        tokio::time::timeout(timeout, polling).await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn timeout_lets_the_last_attempt_finish_and_returns_its_result() {
        let (started, mut progress) = (Instant::now(), ProgressPrinter::new("cp1"));
        let attempt = async || {
            tokio::time::sleep(SECOND * 3).await;
            PollOutcome::Pending {
                states: Vec::new(),
                on_timeout: started.elapsed().as_secs(),
            }
        };
        let last = progress.poll_until_finished("x", SECOND, SECOND * 5, attempt);
        assert_eq!(last.await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn query_is_repeated_until_it_has_a_value_and_is_interrupted_by_the_timeout() {
        let (started, mut progress) = (Instant::now(), ProgressPrinter::new("cp1"));
        let query = async || started.elapsed().as_secs().checked_sub(2);
        let found = progress
            .poll_until_some("x", SECOND, SECOND * 5, query)
            .await;
        assert_eq!(found, Some(0));
        let hangs = async || std::future::pending::<Option<u64>>().await;
        let found = progress
            .poll_until_some("x", SECOND, SECOND * 5, hangs)
            .await;
        assert_eq!((found, started.elapsed().as_secs()), (None, 7));
    }
}
