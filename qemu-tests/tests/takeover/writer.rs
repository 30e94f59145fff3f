//! A client that keeps creating and reading Secrets through the endpoint, without retries.

use std::ops::Range;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::json;

use crate::scenario::Scenario;

const WRITE_INTERVAL: Duration = Duration::from_millis(500);

pub struct Writer {
    /// Dropping the sender stops the thread.
    running: Sender<()>,
    /// The number of started rounds, each with one write and one read.
    rounds: Arc<AtomicUsize>,
    thread: JoinHandle<anyhow::Result<Results>>,
}

#[derive(Default)]
struct Results {
    /// The names of the created Secrets. Each Secret's value is its name.
    acknowledged: Vec<String>,
    /// Each failed request, with the period in which it ran.
    failures: Vec<(Range<Instant>, String)>,
}

impl Writer {
    /// Starts writing, with a token that an old API server has issued.
    pub fn start(test: &Scenario) -> anyhow::Result<Self> {
        let url = format!(
            "https://{}:6443/api/v1/namespaces/shop/secrets",
            test.endpoint
        );
        let (ca, token) = (test.path("../old/pki/ca.crt"), test.read("../bound-token")?);
        let request = move |results: &mut Results, args: &[&str]| {
            let started = Instant::now();
            let output = Command::new("curl")
                .args([
                    "-sS",
                    "--noproxy",
                    "*",
                    "--fail-with-body",
                    "--max-time",
                    "30",
                ])
                .args(["--oauth2-bearer", token.trim(), "--cacert"])
                .arg(&ca)
                .args(args)
                .output()?;
            if !output.status.success() {
                let text = [output.stderr, output.stdout].concat();
                let failure = format!(
                    "{} {args:?}: {}",
                    jiff::Timestamp::now(),
                    String::from_utf8_lossy(&text)
                );
                eprintln!("FAILED request at {failure}");
                results.failures.push((started..Instant::now(), failure));
            }
            anyhow::Ok(output.status.success())
        };
        let (running, stopped) = channel();
        let rounds = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&rounds);
        let thread = std::thread::spawn(move || {
            let mut results = Results::default();
            while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let count = counter.fetch_add(1, Ordering::Relaxed);
                let name = format!("write-{count}");
                let secret =
                    json!({ "metadata": { "name": name }, "stringData": { "value": name } });
                if request(&mut results, &[&url, "--json", &secret.to_string()])? {
                    // The load balancer sends this request to the next API server.
                    request(&mut results, &[&format!("{url}/{name}")])?;
                    results.acknowledged.push(name);
                }
            }
            Ok(results)
        });
        Ok(Self {
            running,
            rounds,
            thread,
        })
    }

    /// Waits until the current round and `count` further rounds have ended.
    pub fn wait_for_rounds(&self, count: usize) -> anyhow::Result<()> {
        let last = self.rounds.load(Ordering::Relaxed) + count;
        qemu_tests::until(120, "further writes", || {
            Ok(self.rounds.load(Ordering::Relaxed) > last)
        })
    }

    /// Checks that no request has failed outside a fault, and that every acknowledged write can be read.
    pub fn stop_and_check(self, test: &mut Scenario) -> anyhow::Result<()> {
        test.step("check the continuous writes");
        drop(self.running);
        let Results {
            mut acknowledged,
            mut failures,
        } = self.thread.join().ok().context("the writer panicked")??;
        failures.retain(|(period, _)| {
            test.time_outside_faults(period.clone()) == period.end - period.start
        });
        let summary = format!(
            "{} writes acknowledged, {} requests failed outside faults",
            acknowledged.len(),
            failures.len()
        );
        eprintln!("{summary}");
        test.check(
            acknowledged.len() > 100 && failures.is_empty(),
            format!("{summary}; first failure: {:?}", failures.first()),
        );
        let values = test.sh("kubectl -n shop get secrets -o 'jsonpath={.items[*].data.value}'")?;
        for value in values.split_whitespace() {
            let value = data_encoding::BASE64.decode(value.as_bytes())?;
            acknowledged.retain(|name| name.as_bytes() != value);
        }
        test.check(
            acknowledged.is_empty(),
            format!("lost writes: {acknowledged:?}"),
        );
        Ok(())
    }
}
