//! Runs thirty Kubernetes conformance tests that together cover what a node provides: the kubelet,
//! containerd, the pod network, DNS, kube-proxy, volumes and security contexts.
//!
//! If `ARM64_IMAGE` is set, the worker runs that image.

use anyhow::ensure;
use qemu_tests::conformance::{Results, Suite, on_booted};
use qemu_tests::{Image, TestDir};

#[test]
fn thirty_conformance_tests_pass() -> anyhow::Result<()> {
    let (suite, test_dir) = (Suite::load()?, TestDir::new("thirty-results")?);
    let tests = suite.matching(include_str!("long_conformance/thirty.txt").lines())?;
    ensure!(
        tests.len() == 30,
        "thirty.txt selects {} tests",
        tests.len()
    );
    let results = Results::open(test_dir.path())?;
    let (image, arm64) = (Image::from_env()?, Image::arm64_from_env()?);
    let images = [&image, arm64.as_ref().unwrap_or(&image)];
    on_booted("thirty", images, &suite, &tests, &results)?;
    test_dir.done();
    Ok(())
}
