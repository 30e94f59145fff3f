//! Clients that send read requests to the cluster endpoint and count the failures.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;

use anyhow::Context;

use super::cluster::Cluster;
use super::programs::Programs;
use crate::command::run_quietly;
use crate::deadline::Deadline;

/// Several concurrent readers, each sending one request at a time. An etcd leader change takes
/// about two milliseconds, so a single reader would rarely hit it.
pub struct Load {
    seen: Arc<Seen>,
    readers: Vec<JoinHandle<anyhow::Result<()>>>,
}

#[derive(Default)]
struct Seen {
    over: AtomicBool,
    asked: AtomicU32,
    failed: AtomicU32,
}

impl Load {
    /// Starts the readers. They run until they are stopped, for at most `seconds`.
    pub fn begin(cluster: &Cluster, seconds: u64) -> Self {
        let seen = Arc::<Seen>::default();
        let kubeconfig = cluster.home().join("kubeconfig");
        let reader = |_| {
            let (seen, kubeconfig) = (Arc::clone(&seen), kubeconfig.clone());
            let programs = cluster.programs.clone();
            std::thread::spawn(move || read(&programs, &kubeconfig, &seen, seconds))
        };
        let readers = (0..3).map(reader).collect();
        Self { seen, readers }
    }

    /// Stops the readers, and checks that they sent more than 100 requests and that none failed.
    pub fn none_was_lost(self) -> anyhow::Result<()> {
        let (asked, failed) = self.end()?;
        eprintln!("{asked} requests, {failed} failed");
        anyhow::ensure!(
            asked > 100 && failed == 0,
            "{failed} of {asked} requests failed"
        );
        Ok(())
    }

    /// Stops the readers, and returns the numbers of sent and failed requests.
    pub fn end(self) -> anyhow::Result<(u32, u32)> {
        self.seen.over.store(true, Ordering::Relaxed);
        for reader in self.readers {
            reader.join().ok().context("a reader thread panicked")??;
        }
        let number = |counter: &AtomicU32| counter.load(Ordering::Relaxed);
        Ok((number(&self.seen.asked), number(&self.seen.failed)))
    }
}

fn read(programs: &Programs, kubeconfig: &Path, seen: &Seen, seconds: u64) -> anyhow::Result<()> {
    let question = ["--request-timeout=30s", "get", "--raw"];
    let question = [&question[..], &["/api/v1/namespaces/default"]].concat();
    let env = [("KUBECONFIG", kubeconfig)];
    let deadline = Deadline::new(seconds, "the test to stop the readers");
    while !seen.over.load(Ordering::Relaxed) {
        let seated = programs.seated("kubectl");
        let seated: Vec<_> = seated.iter().map(String::as_str).collect();
        let words = [&seated[1..], &question].concat();
        let ran = run_quietly(Path::new(seated[0]), &words, &env, &deadline)?;
        seen.asked.fetch_add(1, Ordering::Relaxed);
        if ran.code != 0 {
            eprintln!("failed: {}", ran.stderr.trim());
            seen.failed.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}
