//! Timeouts for the probes that observe the machine during a reconcile pass.

use std::time::Duration;

use machine_plan::health::probe::Probe;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The timeout of one probe; a slower probe is reported as unreadable. Emulated (TCG) guests need
/// seconds for a TLS handshake while the API server starts.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a probe, and returns `Probe::Unreadable` if it exceeds `PROBE_TIMEOUT`.
pub async fn with_probe_timeout<T>(probe: impl Future<Output = Probe<T>>) -> Probe<T> {
    tokio::time::timeout(PROBE_TIMEOUT, probe)
        .await
        .unwrap_or_else(|_| Probe::Unreadable(probe_timeout_message()))
}

/// How long a reconcile pass waits for a background probe before it continues without the result.
const BACKGROUND_WAIT: Duration = Duration::from_millis(250);

/// A probe that keeps running in the background across reconcile passes.
///
/// A starting API server accepts connections seconds before it responds, and other work must not
/// wait for it. Results older than `PROBE_TIMEOUT` are discarded.
pub struct BackgroundProbe<T>(Mutex<ProbeState<T>>);

type TimedResult<T> = (Instant, Probe<T>);

struct ProbeState<T> {
    pending: Option<JoinHandle<TimedResult<T>>>,
    last: Option<TimedResult<T>>,
}

impl<T> Default for BackgroundProbe<T> {
    fn default() -> Self {
        let (pending, last) = (None, None);
        Self(Mutex::new(ProbeState { pending, last }))
    }
}

impl<T: Clone + Send + 'static> BackgroundProbe<T> {
    /// Starts the probe unless an earlier run is still pending, and waits briefly for the result.
    /// If the result is not ready, returns the previous result if it is fresh and `is_reusable`
    /// accepts it, and otherwise `None`.
    pub async fn poll_or_start(
        &self,
        probe: impl Future<Output = Probe<T>> + Send + 'static,
        is_reusable: impl Fn(&Probe<T>) -> bool,
    ) -> Option<Probe<T>> {
        let mut state = self.0.lock().await;
        if let Some(pending) = state.pending.take_if(|pending| pending.is_finished()) {
            let result = pending.await.ok();
            // A result that was collected too late is stale, and the probe runs again.
            if let Some((_, result)) = store_if_fresh(&mut state.last, result) {
                return Some(result);
            }
        }
        let pending = state.pending.take();
        let start = || {
            tokio::spawn(async {
                let result = with_probe_timeout(probe).await;
                (Instant::now(), result)
            })
        };
        let mut pending = pending.unwrap_or_else(start);
        match tokio::time::timeout(BACKGROUND_WAIT, &mut pending).await {
            Ok(Ok(result)) => {
                store_if_fresh(&mut state.last, Some(result)).map(|(_, result)| result)
            }
            Ok(Err(error)) => Some(Probe::Unreadable(error.to_string())),
            Err(_) => {
                state.pending = Some(pending);
                let last = state.last.clone().filter(is_fresh);
                last.map(|(_, result)| result).filter(is_reusable)
            }
        }
    }
}

fn is_fresh<T>((at, _): &TimedResult<T>) -> bool {
    at.elapsed() < PROBE_TIMEOUT
}

fn store_if_fresh<T: Clone>(
    last: &mut Option<TimedResult<T>>,
    result: Option<TimedResult<T>>,
) -> Option<TimedResult<T>> {
    *last = result.filter(is_fresh);
    last.clone()
}

/// Runs a probe with the timeout if `enabled` is true. Otherwise returns `Probe::Absent`.
pub async fn probe_if<T>(enabled: bool, probe: impl Future<Output = Probe<T>>) -> Probe<T> {
    if enabled {
        with_probe_timeout(probe).await
    } else {
        Probe::Absent
    }
}

/// Returns the error message for a probe that timed out.
pub fn probe_timeout_message() -> String {
    format!("no response within {} s", PROBE_TIMEOUT.as_secs())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_probe_continues_in_background_while_its_last_result_is_reused() {
        let pending_probe = BackgroundProbe::default();
        let run_probe = async |result: Probe<i32>| {
            pending_probe
                .poll_or_start(async { result }, |_| true)
                .await
        };
        let (sender, receiver) = oneshot::channel();
        let slow = async { receiver.await.unwrap_or(Probe::Absent) };
        assert_eq!(pending_probe.poll_or_start(slow, |_| true).await, None);
        // No new probe starts while one is pending. This probe would return immediately.
        assert_eq!(run_probe(Probe::Seen(1)).await, None);
        sender.send(Probe::Seen(2)).unwrap();
        tokio::task::yield_now().await;
        assert_eq!(run_probe(Probe::Seen(1)).await, Some(Probe::Seen(2)));
        assert_eq!(run_probe(Probe::Seen(3)).await, Some(Probe::Seen(3)));

        // The last result is reused until it is as old as the probe timeout, if the caller allows
        // reuse.
        let (sender, receiver) = oneshot::channel();
        let slow = async { receiver.await.unwrap_or(Probe::Absent) };
        assert_eq!(
            pending_probe.poll_or_start(slow, |_| true).await,
            Some(Probe::Seen(3))
        );
        let never = std::future::pending;
        assert_eq!(pending_probe.poll_or_start(never(), |_| false).await, None);
        tokio::time::sleep(PROBE_TIMEOUT * 9 / 10).await;
        sender.send(Probe::Seen(4)).unwrap();
        tokio::task::yield_now().await;
        // A result that is collected too late is discarded.
        tokio::time::sleep(PROBE_TIMEOUT).await;
        assert_eq!(run_probe(Probe::Seen(5)).await, Some(Probe::Seen(5)));
        assert_eq!(
            pending_probe.poll_or_start(never(), |_| true).await,
            Some(Probe::Seen(5))
        );
        tokio::time::sleep(PROBE_TIMEOUT - BACKGROUND_WAIT * 2).await;
        assert_eq!(
            pending_probe.poll_or_start(never(), |_| true).await,
            None,
            "the last result is too old to reuse"
        );
    }
}
