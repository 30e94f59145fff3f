//! Runs the full Kubernetes conformance suite, on VMs and on container machines.

use std::panic::resume_unwind;
use std::path::Path;

use anyhow::Context;
use qemu_tests::conformance::{Results, Suite, on_booted, on_container_workers, on_containers};
use qemu_tests::{Image, emulated};

/// Skips the tests that have already passed on this image.
#[test]
fn kubernetes_conformance_tests_pass() -> anyhow::Result<()> {
    let (image, suite) = (Image::from_env()?, Suite::load()?);
    let results_dir = std::env::var_os("CONFORMANCE_RESULTS").context("run `just conformance`")?;
    // The name of an image's directory is derived from all of the image's inputs.
    let folder = image.folder().canonicalize()?;
    let name = folder
        .file_name()
        .context("the image directory has no name")?;
    let results = Results::open(&Path::new(&results_dir).join(name))?;

    let focus = std::env::var("FOCUS").unwrap_or_default();
    let mut tests = suite.matching(focus.split('|'))?;
    let wanted = tests.len();
    tests.retain(|test| !results.has_passed(test));
    eprintln!("{} of {wanted} tests have not passed yet", tests.len());
    // Under emulation, run the tests that need no pods on a container machine. An emulated API
    // server would be the bottleneck for all tests, and its five-minute compaction interval takes
    // half an hour.
    let without_pods = suite.without_pods()?;
    let (api, rest): (Vec<_>, Vec<_>) = tests
        .into_iter()
        .partition(|test| emulated() && without_pods.contains(test));
    let (api, rest) = std::thread::scope(|threads| {
        let api = threads.spawn(|| {
            if api.is_empty() {
                Ok(())
            } else {
                on_containers(&["cp1"], &suite, &api, &results)
            }
        });
        let rest = if rest.is_empty() {
            Ok(())
        } else {
            on_booted("conformance", [&image, &image], &suite, &rest, &results)
        };
        (
            api.join().unwrap_or_else(|panic| resume_unwind(panic)),
            rest,
        )
    });
    eprint!("{}", results.report(&suite.tests)?);
    api.and(rest)
}

/// Unlike the test above, this test keeps no result of an earlier run.
#[test]
fn conformance_tests_pass_on_container_machines_in_one_run() -> anyhow::Result<()> {
    let suite = Suite::load()?;
    let results_dir =
        std::env::var_os("CONFORMANCE_RESULTS").context("run `just e2e conformance-containers`")?;
    let folder = Path::new(&results_dir).join("containers");
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    let results = Results::open(&folder)?;
    let tests = suite.matching(std::env::var("FOCUS").unwrap_or_default().split('|'))?;
    let outcome = on_container_workers(&suite, &tests, &results);
    eprint!("{}", results.report(&suite.tests)?);
    outcome
}
