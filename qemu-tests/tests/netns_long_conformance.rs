//! Kubernetes' conformance tests that need no pod to run, on three control planes as `gen config` describes them.

use qemu_tests::conformance::{Results, Suite, Target, run};
use qemu_tests::netns::{Cluster, Net};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

#[test]
fn conformance_tests_of_the_api_pass() -> anyhow::Result<()> {
    let suite = Suite::built()?;
    let tests = suite.named(include_str!("netns_long_conformance/no-pods.txt").lines())?;
    let cluster = Cluster::together("netns-conformance", DOUBLE, &["cp1", "cp2", "cp3"])?;
    let target = Target {
        kubeconfig: cluster.home().join("kubeconfig"),
        seat: Net::seat().to_vec(),
        runs_pods: false,
        at_once: 8,
    };
    let results = Results::at(&cluster.home().join("results"))?;
    run(&suite, &tests, &target, &results)?;
    cluster.done();
    Ok(())
}
