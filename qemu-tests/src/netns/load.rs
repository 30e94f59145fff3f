//! Clients that send read requests to the cluster endpoint and count the failures.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::cluster::Cluster;
use crate::command::run_quietly;
use crate::deadline::Deadline;

/// Several concurrent readers, each sending one request at a time. An etcd leader change takes
/// about two milliseconds, so a single reader would rarely hit it.
pub struct Load {
    counters: Arc<Counters>,
    readers: Vec<JoinHandle<anyhow::Result<()>>>,
}

#[derive(Default)]
struct Counters {
    stop: AtomicBool,
    sent: AtomicU32,
    failed: AtomicU32,
}

impl Load {
    /// Starts the readers. They run until they are stopped, for at most `seconds`.
    pub fn start(cluster: &Cluster, seconds: u64) -> Self {
        Self::with_readers(cluster, seconds, 3, Duration::ZERO)
    }

    /// Starts a single reader that sends one request per second, for tests that run a long time.
    pub fn once_a_second(cluster: &Cluster, seconds: u64) -> Self {
        Self::with_readers(cluster, seconds, 1, Duration::from_secs(1))
    }

    fn with_readers(cluster: &Cluster, seconds: u64, count: usize, interval: Duration) -> Self {
        let counters = Arc::<Counters>::default();
        let kubeconfig = cluster.home().join("kubeconfig");
        let reader = |_| {
            let (counters, kubeconfig) = (Arc::clone(&counters), kubeconfig.clone());
            let kubectl = cluster.operator_words("kubectl");
            std::thread::spawn(move || read(&kubectl, &kubeconfig, &counters, seconds, interval))
        };
        let readers = (0..count).map(reader).collect();
        Self { counters, readers }
    }

    /// Stops the readers, and checks that they sent more than 100 requests and that none failed.
    pub fn ensure_no_failures(self) -> anyhow::Result<()> {
        let (sent, failed) = self.finish()?;
        eprintln!("{sent} requests, {failed} failed");
        anyhow::ensure!(
            sent > 100 && failed == 0,
            "{failed} of {sent} requests failed"
        );
        Ok(())
    }

    /// Stops the readers, and returns the numbers of sent and failed requests.
    pub fn finish(self) -> anyhow::Result<(u32, u32)> {
        self.counters.stop.store(true, Ordering::Relaxed);
        for reader in self.readers {
            reader.join().ok().context("a reader thread panicked")??;
        }
        let number = |counter: &AtomicU32| counter.load(Ordering::Relaxed);
        Ok((number(&self.counters.sent), number(&self.counters.failed)))
    }
}

fn read(
    kubectl: &[String],
    kubeconfig: &Path,
    counters: &Counters,
    seconds: u64,
    interval: Duration,
) -> anyhow::Result<()> {
    let request = ["--request-timeout=30s", "get", "--raw"];
    let request = [&request[..], &["/api/v1/namespaces/default"]].concat();
    let env = [("KUBECONFIG", kubeconfig)];
    let deadline = Deadline::new(seconds, "the test to stop the readers");
    while !counters.stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        let command: Vec<_> = kubectl.iter().map(String::as_str).collect();
        let words = [&command[1..], &request].concat();
        let output = run_quietly(Path::new(command[0]), &words, &env, &deadline)?;
        counters.sent.fetch_add(1, Ordering::Relaxed);
        if output.code != 0 {
            eprintln!("failed: {}", output.stderr.trim());
            counters.failed.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::sleep(interval.saturating_sub(started.elapsed()));
    }
    Ok(())
}
