//! The tests that need no pod to run, on control planes made of namespaces: at this host's own speed.

use super::results::Results;
use super::run::{Target, run};
use super::suite::{Suite, Test};
use crate::netns::{Cluster, Net};

/// Runs them on control planes of these names, as `gen config` describes them. `double` is what is around their agents.
pub fn on_namespaces(
    double: &str,
    names: &[&str],
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let cluster = Cluster::together("netns-conformance", double, names)?;
    let target = Target {
        name: "namespaces",
        kubeconfig: cluster.home().join("kubeconfig"),
        seat: Net::seat().to_vec(),
        runs_pods: false,
        at_once: 8,
    };
    run(suite, tests, &target, results)?;
    cluster.done();
    Ok(())
}
