//! Kubernetes' whole conformance suite, or what of it has not passed on this image yet.

use std::path::Path;

use anyhow::Context;
use qemu_tests::conformance::{Results, Suite, TwoNodes, run};
use qemu_tests::{Image, Workshop};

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
    let mut ran = Ok(());
    if !tests.is_empty() {
        let shop = Workshop::new("conformance")?;
        let cluster = TwoNodes::ready(&image, &shop, &suite)?;
        ran = run(&suite, &tests, &cluster.target, &results);
        drop(cluster);
        if ran.is_ok() {
            shop.done();
        }
    }
    eprint!("{}", results.report(&suite.tests)?);
    ran
}
