//! An open-loop load generator. It sends a request every 50 ms on a new connection, regardless of
//! earlier requests, so a gap between responses reflects the server's outage and not the client's
//! timeout.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use qemu_tests::netns::Net;
use tokio::task::JoinSet;

use crate::client::Client;

/// The time between requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// A path that makes the API server read from etcd.
const REQUEST_PATH: &str = "/api/v1/namespaces/default";

/// A running load generator in the operator's network namespace.
pub struct Load {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<LoadStats>>,
}

/// The outcome of all requests.
pub struct LoadStats {
    /// The number of requests sent.
    pub sent: usize,
    /// The number of requests that failed or timed out.
    pub failed: usize,
    /// The longest time without a successful response, in seconds.
    pub gap: f64,
}

impl LoadStats {
    /// Returns the number of failed requests, as the results table takes it.
    #[expect(
        clippy::cast_precision_loss,
        reason = "the count is at most a few thousand"
    )]
    pub fn failed_requests(&self) -> f64 {
        self.failed as f64
    }
}

impl Load {
    /// Starts sending requests, each with the given timeout.
    pub fn start(client: &Client, to: SocketAddr, timeout: Duration) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (stop_flag, client) = (Arc::clone(&stop), client.clone());
        let thread = std::thread::spawn(move || {
            Net::enter_operator_namespace()?;
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.enable_all().build()?;
            Ok(runtime.block_on(send_requests(client, to, timeout, &stop_flag)))
        });
        Self { stop, thread }
    }

    /// Stops sending requests and returns the statistics.
    pub fn finish(self) -> anyhow::Result<LoadStats> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .ok()
            .context("the load generator panicked")?
    }
}

async fn send_requests(
    client: Client,
    to: SocketAddr,
    timeout: Duration,
    stop: &AtomicBool,
) -> LoadStats {
    let started = Instant::now();
    let mut ticker = tokio::time::interval(REQUEST_INTERVAL);
    let (mut asked, mut responses, mut errors) = (0, vec![started], BTreeMap::new());
    let mut running = JoinSet::new();
    while !stop.load(Ordering::Relaxed) {
        ticker.tick().await;
        asked += 1;
        let client = client.clone();
        running.spawn(async move {
            let asked = tokio::time::timeout(timeout, client.get_once(to, REQUEST_PATH)).await;
            let outcome = asked.unwrap_or_else(|_| Err(anyhow::anyhow!("the request timed out")));
            (Instant::now(), outcome)
        });
        while let Some(ended) = running.try_join_next() {
            record_outcome(ended.ok(), &mut responses, &mut errors);
        }
    }
    // The last requests complete after the end, and that time must not count as a gap.
    let end = Instant::now();
    while let Some(ended) = running.join_next().await {
        record_outcome(ended.ok(), &mut responses, &mut errors);
    }
    let gap = longest_gap(responses, end).as_secs_f64();
    let failed = errors.values().sum();
    for (why, times) in &errors {
        eprintln!("bench: {times} requests failed with: {why}");
    }
    LoadStats {
        sent: asked,
        failed,
        gap,
    }
}

/// Returns the longest time between two responses, or between the last response and `end`.
fn longest_gap(mut responses: Vec<Instant>, end: Instant) -> Duration {
    responses.retain(|at| *at <= end);
    responses.push(end);
    responses.sort();
    let gaps = responses.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

fn record_outcome(
    ended: Option<(Instant, anyhow::Result<()>)>,
    responses: &mut Vec<Instant>,
    errors: &mut BTreeMap<String, usize>,
) {
    match ended {
        Some((at, Ok(()))) => responses.push(at),
        Some((_, Err(why))) => *errors.entry(format!("{why:#}")).or_default() += 1,
        None => *errors.entry("the client panicked".to_owned()).or_default() += 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_between_responses_ignores_request_order() {
        let started = Instant::now();
        let at = |millis| started + Duration::from_millis(millis);
        // A request sent before the gap may complete after one that was sent later.
        let responses = vec![started, at(100), at(900), at(950), at(400), at(5000)];
        assert_eq!(longest_gap(responses, at(1000)), Duration::from_millis(500));
        assert_eq!(
            longest_gap(vec![started], at(700)),
            Duration::from_millis(700)
        );
    }
}
