//! Runs conformance tests on container machines, at the host's native speed.

use std::net::Ipv4Addr;

use super::results::Results;
use super::run::{Target, parallelism_from_env, run};
use super::suite::{Suite, Test};
use crate::Registry;
use crate::netns::{Cluster, Kubeadm, Net};

/// Runs the tests on a control plane and two workers, with a registry that has the suite's images.
pub fn on_container_workers(
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let (names, parallelism) = (["cp1", "w1", "w2"], parallelism_from_env()?);
    let mut cluster = Cluster::with_workers("conformance-pods", &names[..1], &names[1..])?;
    let registry = Net::in_operator_namespace(|| {
        let programs = suite.folder.display().to_string();
        let address = (Ipv4Addr::UNSPECIFIED, 5000).into();
        Registry::filled_at(address, cluster.home(), "conformance.sh", &[&programs])
    })?;
    // A container machine has keyrings for fewer than 100 pods.
    let machine = format!(
        "  kubelet: {{extraConfig: {{maxPods: 80}}}}
  containerd: {{registryMirrors: {{'*': {{endpoints: ['{}']}}}}}}
",
        Kubeadm::REGISTRY
    );
    cluster.add_to_configs("machine", &machine)?;
    cluster.add_to_configs("cluster", "  proxy: {mode: nftables}\n")?;
    cluster.power_on(&names)?;
    cluster.enrol(&names)?;
    cluster.bootstrap(names[0], 180)?;
    cluster.until_settled(&names)?;
    let target = Target {
        runs_pods: true,
        parallelism,
        ..target_without_pods(&cluster)
    };
    run(suite, tests, &target, results)?;
    drop(registry);
    cluster.done();
    Ok(())
}

/// Runs tests that need no pods on control planes with these names and the default `gen config`
/// settings.
pub fn on_containers(
    names: &[&str],
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrapped("container-conformance", names)?;
    run(suite, tests, &target_without_pods(&cluster), results)?;
    cluster.done();
    Ok(())
}

fn target_without_pods(cluster: &Cluster) -> Target {
    Target {
        name: "containers",
        kubeconfig: cluster.home().join("kubeconfig"),
        command_prefix: Net::operator_prefix().to_vec(),
        runs_pods: false,
        parallelism: 8,
    }
}
