//! Timeouts for the probes that observe the machine during a reconcile pass.

use std::time::Duration;

use machine_plan::observed::Probe;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The timeout of one probe; a slower probe is reported as unreadable. Emulated (TCG) guests need
/// seconds for a TLS handshake while the API server starts.
pub const PROBE: Duration = Duration::from_secs(10);

/// Runs a probe, and returns `Probe::Unreadable` if it exceeds `PROBE_TIMEOUT`.
pub async fn limited<T>(probe: impl Future<Output = Probe<T>>) -> Probe<T> {
    tokio::time::timeout(PROBE, probe)
        .await
        .unwrap_or_else(|_| Probe::Unreadable(silent()))
}

/// How long a reconcile pass waits for a background probe before it continues without the result.
const STANDING: Duration = Duration::from_millis(250);

/// A probe that keeps running in the background across reconcile passes.
///
/// A starting API server accepts connections seconds before it responds, and other work must not
/// wait for it. Results older than `PROBE_TIMEOUT` are discarded.
pub struct PendingProbe<T>(Mutex<Question<T>>);

type TimedAnswer<T> = (Instant, Probe<T>);

struct Question<T> {
    pending: Option<JoinHandle<TimedAnswer<T>>>,
    last: Option<TimedAnswer<T>>,
}

impl<T> Default for PendingProbe<T> {
    fn default() -> Self {
        let (pending, last) = (None, None);
        Self(Mutex::new(Question { pending, last }))
    }
}

impl<T: Clone + Send + 'static> PendingProbe<T> {
    /// Starts the probe unless an earlier run is still pending, and waits briefly for the result.
    /// If the result is not ready, returns the previous result if it is fresh and `is_reusable`
    /// accepts it, and otherwise `None`.
    pub async fn ask(
        &self,
        question: impl Future<Output = Probe<T>> + Send + 'static,
        stands: impl Fn(&Probe<T>) -> bool,
    ) -> Option<Probe<T>> {
        let mut asked = self.0.lock().await;
        if let Some(pending) = asked.pending.take_if(|pending| pending.is_finished()) {
            let answer = pending.await.ok();
            // A result that was collected too late is stale, and the probe runs again.
            if let Some((_, answer)) = keep(&mut asked.last, answer) {
                return Some(answer);
            }
        }
        let pending = asked.pending.take();
        let begin = || {
            tokio::spawn(async {
                let answer = limited(question).await;
                (Instant::now(), answer)
            })
        };
        let mut pending = pending.unwrap_or_else(begin);
        match tokio::time::timeout(STANDING, &mut pending).await {
            Ok(Ok(answer)) => keep(&mut asked.last, Some(answer)).map(|(_, answer)| answer),
            Ok(Err(ended)) => Some(Probe::Unreadable(ended.to_string())),
            Err(_) => {
                asked.pending = Some(pending);
                let last = asked.last.clone().filter(fresh);
                last.map(|(_, answer)| answer).filter(stands)
            }
        }
    }
}

fn fresh<T>((at, _): &TimedAnswer<T>) -> bool {
    at.elapsed() < PROBE
}

fn keep<T: Clone>(
    last: &mut Option<TimedAnswer<T>>,
    answer: Option<TimedAnswer<T>>,
) -> Option<TimedAnswer<T>> {
    *last = answer.filter(fresh);
    last.clone()
}

/// Runs a probe with the timeout if `enabled` is true. Otherwise returns `Probe::Absent`.
pub async fn if_so<T>(so: bool, probe: impl Future<Output = Probe<T>>) -> Probe<T> {
    if so {
        limited(probe).await
    } else {
        Probe::Absent
    }
}

/// Returns the error message for a probe that timed out.
pub fn silent() -> String {
    format!("no response within {} s", PROBE.as_secs())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_question_outlives_its_look_and_the_last_answer_counts_meanwhile() {
        let standing = PendingProbe::default();
        let ask = async |question: Probe<i32>| standing.ask(async { question }, |_| true).await;
        let (says, said) = oneshot::channel();
        let slow = async { said.await.unwrap_or(Probe::Absent) };
        assert_eq!(standing.ask(slow, |_| true).await, None);
        // No new probe starts while one is pending. This probe would return immediately.
        assert_eq!(ask(Probe::Seen(1)).await, None);
        says.send(Probe::Seen(2)).unwrap();
        tokio::task::yield_now().await;
        assert_eq!(ask(Probe::Seen(1)).await, Some(Probe::Seen(2)));
        assert_eq!(ask(Probe::Seen(3)).await, Some(Probe::Seen(3)));

        // The last result is reused until it is as old as the probe timeout, if the caller allows
        // reuse.
        let (says, said) = oneshot::channel();
        let slow = async { said.await.unwrap_or(Probe::Absent) };
        assert_eq!(standing.ask(slow, |_| true).await, Some(Probe::Seen(3)));
        let never = std::future::pending;
        assert_eq!(standing.ask(never(), |_| false).await, None);
        tokio::time::sleep(PROBE * 9 / 10).await;
        says.send(Probe::Seen(4)).unwrap();
        tokio::task::yield_now().await;
        // A result that is collected too late is discarded.
        tokio::time::sleep(PROBE).await;
        assert_eq!(ask(Probe::Seen(5)).await, Some(Probe::Seen(5)));
        assert_eq!(standing.ask(never(), |_| true).await, Some(Probe::Seen(5)));
        tokio::time::sleep(PROBE - STANDING * 2).await;
        assert_eq!(standing.ask(never(), |_| true).await, None, "the last result is too old to reuse");
    }
}
