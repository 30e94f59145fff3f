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
const EACH: Duration = Duration::from_millis(50);

/// A path that makes the API server read from etcd.
const WHAT: &str = "/api/v1/namespaces/default";

/// A running load generator in the operator's network namespace.
pub struct Load {
    over: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<Seen>>,
}

/// The outcome of all requests.
pub struct Seen {
    /// The number of requests sent.
    pub asked: usize,
    /// The number of requests that failed or timed out.
    pub failed: usize,
    /// The longest time without a successful response, in seconds.
    pub gap: f64,
}

impl Load {
    /// Starts sending requests, each with the given timeout.
    pub fn begin(client: &Client, to: SocketAddr, patience: Duration) -> Self {
        let over = Arc::<AtomicBool>::default();
        let (told, client) = (Arc::clone(&over), client.clone());
        let thread = std::thread::spawn(move || {
            Net::sit()?;
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.enable_all().build()?;
            Ok(runtime.block_on(ask(client, to, patience, &told)))
        });
        Self { over, thread }
    }

    /// Stops sending requests and returns the statistics.
    pub fn end(self) -> anyhow::Result<Seen> {
        self.over.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the load generator panicked")?
    }
}

async fn ask(client: Client, to: SocketAddr, patience: Duration, over: &AtomicBool) -> Seen {
    let begun = Instant::now();
    let mut turn = tokio::time::interval(EACH);
    let (mut asked, mut answers, mut whys) = (0, vec![begun], BTreeMap::new());
    let mut running = JoinSet::new();
    while !over.load(Ordering::Relaxed) {
        turn.tick().await;
        asked += 1;
        let client = client.clone();
        running.spawn(async move {
            let asked = tokio::time::timeout(patience, client.once(to, WHAT)).await;
            let outcome = asked.unwrap_or_else(|_| Err(anyhow::anyhow!("the request timed out")));
            (Instant::now(), outcome)
        });
        while let Some(ended) = running.try_join_next() {
            count(ended.ok(), &mut answers, &mut whys);
        }
    }
    // The last requests complete after the end, and that time must not count as a gap.
    let end = Instant::now();
    while let Some(ended) = running.join_next().await {
        count(ended.ok(), &mut answers, &mut whys);
    }
    let gap = longest_gap(answers, end).as_secs_f64();
    let failed = whys.values().sum();
    for (why, times) in &whys {
        eprintln!("bench: {times} requests failed with: {why}");
    }
    Seen { asked, failed, gap }
}

/// Returns the longest time between two responses, or between the last response and `end`.
fn longest_gap(mut answers: Vec<Instant>, end: Instant) -> Duration {
    answers.retain(|at| *at <= end);
    answers.push(end);
    answers.sort();
    let gaps = answers.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

fn count(
    ended: Option<(Instant, anyhow::Result<()>)>,
    answers: &mut Vec<Instant>,
    whys: &mut BTreeMap<String, usize>,
) {
    match ended {
        Some((at, Ok(()))) => answers.push(at),
        Some((_, Err(why))) => *whys.entry(format!("{why:#}")).or_default() += 1,
        None => *whys.entry("the client panicked".to_owned()).or_default() += 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_between_answers_whoever_asked_first() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        // A request sent before the gap may complete after one that was sent later.
        let answers = vec![begun, at(100), at(900), at(950), at(400), at(5000)];
        assert_eq!(longest_gap(answers, at(1000)), Duration::from_millis(500));
        assert_eq!(
            longest_gap(vec![begun], at(700)),
            Duration::from_millis(700)
        );
    }
}
