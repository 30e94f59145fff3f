//! Thirty of Kubernetes' conformance tests, which together touch what a node brings: kubelet, containerd, the pod network, DNS,
//! kube-proxy, volumes and security contexts.

use anyhow::ensure;
use qemu_tests::conformance::{Results, Suite, TwoNodes, run};
use qemu_tests::{Image, Workshop};

#[test]
fn thirty_conformance_tests_pass() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("thirty")?);
    let suite = Suite::built()?;
    let tests = suite.named(include_str!("long_conformance/thirty.txt").lines())?;
    ensure!(tests.len() == 30, "the list names {}", tests.len());
    let results = Results::at(&shop.path().join("results"))?;
    let cluster = TwoNodes::ready(&image, &shop, &suite)?;
    run(&suite, &tests, &cluster.target, &results)?;
    drop(cluster);
    shop.done();
    Ok(())
}
