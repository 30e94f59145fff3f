//! Runs conformance tests in parallel, followed by the tests that need exclusive use of the
//! cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{anyhow, ensure};

use super::results::Results;
use super::suite::{Suite, Test};
use crate::{Deadline, run_quietly};

/// After this many seconds, ginkgo aborts a test and cleans up. The longest test waits ten minutes
/// for an etcd compaction.
const LONGEST: u64 = 1800;

/// The cluster that tests are run on.
#[derive(Debug)]
pub(super) struct Target {
    /// The kind of machines, shown in progress lines.
    pub(super) name: &'static str,
    /// An administrator's kubeconfig.
    pub(super) kubeconfig: PathBuf,
    /// The command prefix that lets a program reach the cluster's network.
    pub(super) seat: Vec<String>,
    /// Whether the nodes run pods. If so, the suite counts the nodes and waits for the system pods.
    pub(super) runs_pods: bool,
    /// How many tests can run at the same time.
    pub(super) at_once: usize,
}

/// Runs each test once, prints a line for each, and fails if any test fails.
pub(super) fn run(
    suite: &Suite,
    tests: &[Test],
    on: &Target,
    results: &Results,
) -> anyhow::Result<()> {
    let (serial, others): (Vec<_>, Vec<_>) = tests.iter().partition(|test| test.is_serial());
    // These tests wait only 30 s for the control plane's kube-proxy, which gets no CPU time while
    // other processes compete for it.
    let calls_a_webhook = ["Webhook", "CustomResourceFieldSelectors"];
    let hasty = |test: &&Test| calls_a_webhook.iter().any(|word| test.name.contains(word));
    let (hasty, mut others): (Vec<_>, Vec<_>) = others.into_iter().partition(hasty);
    // Spread out adjacent tests, because they put the same kind of load on the same machine.
    others.sort_by_key(|test| (!test.name.contains("[Slow]"), test.number.reverse_bits()));
    let (ended, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let one = |test: &Test| {
        let began = Instant::now();
        let (log, ended_well) = process(suite, test, on, results);
        // A setup failure is not the test's fault, and all other tests would fail the same way.
        let begun = !log.contains("[SynchronizedBeforeSuite] [FAILED]");
        ensure!(begun, "the conformance suite's setup failed on this cluster:\n{log}");
        let passed = results.keep(test, &log, ended_well)?;
        let count = ended.fetch_add(1, Ordering::Relaxed) + 1;
        let (all, took) = (tests.len(), began.elapsed().as_secs());
        let word = if passed { "passed" } else { "FAILED" };
        eprintln!(
            "{} {count}/{all} {word} in {took} s: {}",
            on.name, test.name
        );
        if !passed {
            failed.fetch_add(1, Ordering::Relaxed);
            eprintln!("  {}", results.file("failed", test, "log").display());
        }
        Ok(())
    };
    side_by_side(&others, on.at_once, &one)?;
    side_by_side(&hasty, on.at_once.div_ceil(3), &one)?;
    side_by_side(&serial, 1, &one)?;
    let failed = failed.into_inner();
    ensure!(failed == 0, "{failed} of {} tests failed", tests.len());
    Ok(())
}

fn side_by_side(
    tests: &[&Test],
    at_once: usize,
    one: &(impl Fn(&Test) -> anyhow::Result<()> + Sync),
) -> anyhow::Result<()> {
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| tests.get(next.fetch_add(1, Ordering::Relaxed)).copied());
    std::thread::scope(|threads| {
        let workers: Vec<_> = (0..at_once)
            .map(|_| threads.spawn(|| work().try_for_each(one)))
            .collect();
        let mut workers = workers.into_iter();
        workers.try_for_each(|worker| worker.join().map_err(|_| anyhow!("a worker panicked"))?)
    })
}

/// Runs one test in its own process. Returns the output and whether the process succeeded.
fn process(suite: &Suite, test: &Test, on: &Target, results: &Results) -> (String, bool) {
    let report = results.file("running", test, "xml");
    let mut words = vec!["--pdeathsig".to_owned(), "KILL".to_owned()];
    words.extend(on.seat.iter().cloned());
    words.extend([
        suite.folder.join("e2e.test").display().to_string(),
        format!("--kubeconfig={}", on.kubeconfig.display()),
        format!("--ginkgo.focus={}", test.pattern()),
        format!("--ginkgo.junit-report={}", report.display()),
        format!("--ginkgo.timeout={LONGEST}s"),
    ]);
    let always = "--provider=skeleton --disable-log-dump --ginkgo.v --ginkgo.no-color --ginkgo.silence-skips";
    words.extend(always.split(' ').map(str::to_owned));
    if !on.runs_pods {
        words.extend(["--allowed-not-ready-nodes=-1", "--num-nodes=1"].map(str::to_owned));
    }
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    // kubectl stores its discovery cache in the home directory.
    let home = on.kubeconfig.parent().map(|home| ("HOME", home));
    let deadline = Deadline::quiet(LONGEST + 300, "the test to finish");
    match run_quietly(Path::new("setpriv"), &words, home.as_slice(), &deadline) {
        Ok(ran) => (ran.stdout + &ran.stderr, ran.code == 0),
        Err(error) => (format!("{}: {error:#}\n", test.name), false),
    }
}
