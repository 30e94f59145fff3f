//! Runs the conformance tests that need no running pods on container machines, at the host's native
//! speed.

use super::results::Results;
use super::run::{Target, run};
use super::suite::{Suite, Test};
use crate::netns::{Cluster, Net};

/// Runs the tests on control planes with these names and the default `gen config` settings.
pub fn on_containers(
    names: &[&str],
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrapped("container-conformance", names)?;
    let target = Target {
        name: "containers",
        kubeconfig: cluster.home().join("kubeconfig"),
        command_prefix: Net::operator_prefix().to_vec(),
        runs_pods: false,
        parallelism: 8,
    };
    run(suite, tests, &target, results)?;
    cluster.done();
    Ok(())
}
