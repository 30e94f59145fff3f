//! Kubernetes' whole conformance suite, or what of it has not passed on this image yet.

use std::panic::resume_unwind;
use std::path::Path;

use anyhow::Context;
use qemu_tests::conformance::{Results, Suite, on_booted, on_namespaces};
use qemu_tests::{Image, emulated};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

#[test]
fn kubernetes_conformance_tests_pass() -> anyhow::Result<()> {
    let (image, suite) = (Image::from_env()?, Suite::built()?);
    let kept = std::env::var_os("CONFORMANCE_RESULTS").context("run `just conformance`")?;
    // An image's folder is named by all that went into it.
    let folder = image.folder().canonicalize()?;
    let name = folder.file_name().context("an image without a name")?;
    let results = Results::at(&Path::new(&kept).join(name))?;

    let focus = std::env::var("FOCUS").unwrap_or_default();
    let mut tests = suite.named(focus.split('|'))?;
    let wanted = tests.len();
    tests.retain(|test| !results.has_passed(test));
    eprintln!("{} of {wanted} tests are left to pass", tests.len());
    // An emulated API server is what all tests would wait for, and its five minutes to a compaction are half an hour.
    let without_pods = suite.without_pods()?;
    let (api, rest): (Vec<_>, Vec<_>) = tests
        .into_iter()
        .partition(|test| emulated() && without_pods.contains(test));
    let (api, rest) = std::thread::scope(|threads| {
        let api = threads.spawn(|| {
            if api.is_empty() {
                Ok(())
            } else {
                on_namespaces(DOUBLE, &["cp1"], &suite, &api, &results)
            }
        });
        let rest = if rest.is_empty() {
            Ok(())
        } else {
            on_booted("conformance", &image, &suite, &rest, &results)
        };
        (api.join().unwrap_or_else(|why| resume_unwind(why)), rest)
    });
    eprint!("{}", results.report(&suite.tests)?);
    api.and(rest)
}
