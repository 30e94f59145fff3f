//! Tests that one `apply --bootstrap` installs MetalLB's real chart together with an address pool. The
//! pool needs MetalLB's webhook, whose pod needs a worker.

use std::net::Ipv4Addr;

use anyhow::ensure;
use qemu_tests::{
    ContainerCluster, Registry, TestDir, enter_routed_network, put, until_kubectl_prints,
};

const POOL: &str = "apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: services, namespace: metallb-system}
spec: {addresses: [192.0.2.240/29]}
";

/// Pulls all images from the test's namespace.
const MIRROR: &str = "  machine:
    containerd: {registryMirrors: {'*': {endpoints: ['http://192.0.2.1:5000']}}}
";

#[test]
fn bootstrap_creates_a_cluster_with_metallb_and_an_address_pool() -> anyhow::Result<()> {
    enter_routed_network(&[])?;
    let test_dir = TestDir::new("container-metallb")?;
    let (home, everywhere) = (test_dir.path(), (Ipv4Addr::UNSPECIFIED, 5000));
    let _registry = Registry::with_cluster_addons_at(everywhere.into(), home, &["metallb"])?;
    let cluster = ContainerCluster::create(home, &["--uplink"])?;
    cluster.machinectl(&["reset", "-n", "cp1", "--yes", "--force"])?;
    cluster.machinectl(&["cluster", "add", "local", "w1"])?;
    cluster.edit_file("  machine:\n", MIRROR)?;
    cluster.edit_file(
        "allowSchedulingOnControlPlanes: true",
        "allowSchedulingOnControlPlanes: false",
    )?;
    put(&cluster.folder().join("pool.yaml"), POOL)?;
    let chart = format!(
        "chart: {}, namespace: metallb-system, values: {{frrk8s: {{enabled: false}}}}",
        home.join("metallb").display()
    );
    let addon = format!("\ncharts: {{metallb: {{{chart}}}}}\nmanifests: [pool.yaml]\nmachines:\n");
    cluster.edit_file("\nmachines:\n", &addon)?;

    let file = cluster.file();
    cluster.machinectl(&["apply", "--bootstrap", "--yes", "--timeout=6m", "-f", &file])?;
    cluster.kube(&["get", "-n", "metallb-system", "ipaddresspool/services"])?;
    cluster.machinectl(&["diff", "--exit-code", "-f", &file])?;
    let pods = cluster.kube(&["get", "-n", "metallb-system", "pods", "-o", "wide"])?;
    let controller = pods.lines().find(|line| line.contains("controller"));
    ensure!(
        controller.is_some_and(|line| line.contains(" w1 ")),
        "{pods}"
    );
    cluster.kube(&["create", "service", "loadbalancer", "web", "--tcp=80"])?;
    until_kubectl_prints(
        &cluster.kubeconfig(),
        &["get", "service/web"],
        "192.0.2.240",
        60,
    )?;
    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}
