//! Runs conformance tests in parallel, followed by the tests that need exclusive use of the
//! cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, anyhow, ensure};

use super::results::Results;
use super::suite::{Suite, Test};
use crate::{Deadline, run_quietly};

/// After this many seconds, ginkgo aborts a test and cleans up. The longest test waits ten minutes
/// for an etcd compaction.
const TEST_TIMEOUT_SECONDS: u64 = 1800;

/// The cluster that tests are run on.
#[derive(Debug)]
pub(super) struct Target {
    /// The kind of machines, shown in progress lines.
    pub(super) name: &'static str,
    /// An administrator's kubeconfig.
    pub(super) kubeconfig: PathBuf,
    /// The command prefix that lets a program reach the cluster's network.
    pub(super) command_prefix: Vec<String>,
    /// Whether the nodes run pods. If so, the suite counts the nodes and waits for the system pods.
    pub(super) runs_pods: bool,
    /// How many tests can run at the same time.
    pub(super) parallelism: usize,
}

/// Returns how many tests with pods run at the same time.
pub(super) fn parallelism_from_env() -> anyhow::Result<usize> {
    let Ok(value) = std::env::var("CONFORMANCE_AT_ONCE") else {
        return Ok(6);
    };
    let number = value
        .parse()
        .ok()
        .filter(|number| (1..=64).contains(number));
    number.with_context(|| {
        format!("CONFORMANCE_AT_ONCE is {value}, but must be a number from 1 to 64")
    })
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
    let time_sensitive = |test: &&Test| calls_a_webhook.iter().any(|word| test.name.contains(word));
    let (time_sensitive, mut others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(time_sensitive);
    // Spread out adjacent tests, because they put the same kind of load on the same machine.
    others.sort_by_key(|test| (!test.name.contains("[Slow]"), test.number.reverse_bits()));
    let (ended, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let run_test = |test: &Test| {
        let started = Instant::now();
        let (log, exited_ok) = run_test_process(suite, test, on, results);
        // A setup failure is not the test's fault, and all other tests would fail the same way.
        let setup_ok = !log.contains("[SynchronizedBeforeSuite] [FAILED]");
        ensure!(
            setup_ok,
            "the conformance suite's setup failed on this cluster:\n{log}"
        );
        let passed = results.record(test, &log, exited_ok)?;
        let count = ended.fetch_add(1, Ordering::Relaxed) + 1;
        let (all, took) = (tests.len(), started.elapsed().as_secs());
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
    run_in_parallel(&others, on.parallelism, &run_test)?;
    run_in_parallel(&time_sensitive, on.parallelism.div_ceil(3), &run_test)?;
    run_in_parallel(&serial, 1, &run_test)?;
    let failed = failed.into_inner();
    ensure!(failed == 0, "{failed} of {} tests failed", tests.len());
    Ok(())
}

fn run_in_parallel(
    tests: &[&Test],
    parallelism: usize,
    run_test: &(impl Fn(&Test) -> anyhow::Result<()> + Sync),
) -> anyhow::Result<()> {
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| tests.get(next.fetch_add(1, Ordering::Relaxed)).copied());
    std::thread::scope(|threads| {
        let workers: Vec<_> = (0..parallelism)
            .map(|_| threads.spawn(|| work().try_for_each(run_test)))
            .collect();
        let mut workers = workers.into_iter();
        workers.try_for_each(|worker| worker.join().map_err(|_| anyhow!("a worker panicked"))?)
    })
}

/// Runs one test in its own process. Returns the output and whether the process succeeded.
fn run_test_process(suite: &Suite, test: &Test, on: &Target, results: &Results) -> (String, bool) {
    let report = results.file("running", test, "xml");
    let mut args = vec!["--pdeathsig".to_owned(), "KILL".to_owned()];
    args.extend(on.command_prefix.iter().cloned());
    args.extend([
        suite.folder.join("e2e.test").display().to_string(),
        format!("--kubeconfig={}", on.kubeconfig.display()),
        format!("--ginkgo.focus={}", test.pattern()),
        format!("--ginkgo.junit-report={}", report.display()),
        format!("--ginkgo.timeout={TEST_TIMEOUT_SECONDS}s"),
    ]);
    let always = "--provider=skeleton --disable-log-dump --ginkgo.v --ginkgo.no-color --ginkgo.silence-skips";
    args.extend(always.split(' ').map(str::to_owned));
    if !on.runs_pods {
        args.extend(["--allowed-not-ready-nodes=-1", "--num-nodes=1"].map(str::to_owned));
    }
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    // kubectl stores its discovery cache in the home directory.
    let home = on.kubeconfig.parent().map(|home| ("HOME", home));
    let deadline = Deadline::quiet(TEST_TIMEOUT_SECONDS + 300, "the test to finish");
    match run_quietly(Path::new("setpriv"), &args, home.as_slice(), &deadline) {
        Ok(output) => (output.stdout + &output.stderr, output.code == 0),
        Err(error) => (format!("{}: {error:#}\n", test.name), false),
    }
}
