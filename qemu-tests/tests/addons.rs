//! Tests the manual's recipe with the real Cilium, on two nodes in different subnets. Each stage continues from a
//! snapshot of an earlier stage.

#[path = "addons/manual.rs"]
mod manual;
#[path = "addons/network.rs"]
mod network;

use anyhow::ensure;
use network::{
    expect_outside_response, expect_policy_blocks, expect_response, fetch, pod_address,
    start_server,
};
use qemu_tests::{OUTSIDE_ADDRESS, RoutedCluster, RoutedNode, RoutedStage, Topology};
use serde_json::json;

const CP1: RoutedNode = RoutedNode {
    name: "cp1",
    role: "controlplane",
    address: "192.0.2.11",
};
const W1: RoutedNode = RoutedNode {
    name: "w1",
    role: "worker",
    address: "198.51.100.21",
};

static CILIUM: Topology = Topology {
    nodes: &[CP1, W1],
    addons: &["busybox", "cilium"],
    firmware: false,
};

static ONE_NODE: RoutedStage = RoutedStage {
    name: "addons-1",
    topology: &CILIUM,
    after: None,
    steps: create_cluster,
};
static TWO_NODES: RoutedStage = RoutedStage {
    name: "addons-2",
    topology: &CILIUM,
    after: Some(&ONE_NODE),
    steps: add_worker,
};

#[test]
fn stage_1_one_apply_gives_a_ready_node_with_cilium() -> anyhow::Result<()> {
    ONE_NODE.run_and_save()
}

#[test]
fn stage_2_cilium_connects_nodes_in_two_subnets() -> anyhow::Result<()> {
    TWO_NODES.run_and_save()
}

#[test]
fn stage_3_cilium_works_after_a_reboot() -> anyhow::Result<()> {
    RoutedStage {
        name: "addons-3",
        topology: &CILIUM,
        after: Some(&TWO_NODES),
        steps: reboot_worker,
    }
    .run()
}

fn create_cluster(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let base = json!({
        // `kubectl exec` then also tests that a kubelet in another subnet gets its certificate.
        "machine": {"kubelet": {"extraConfig": {"serverTLSBootstrap": true}}},
        "cluster": {
            "controlPlaneEndpoint": CP1.address,
            "kubernetesVersion": std::env::var("KUBERNETES_VERSION")?,
            "allowSchedulingOnControlPlanes": true,
        },
    });
    let emulation = json!(manual::emulation_settings("machine-config")?);
    cluster.write_cluster_file(&format!("config: [{base}, {emulation}]\n"))?;
    manual::add_chart(cluster, "cilium")?;
    cluster.add_machine("cp1")?;
    cluster.apply_cluster_file(&["--bootstrap"])?;
    let nodes = cluster.kubectl("get nodes")?;
    ensure!(nodes.contains(" Ready "), "{nodes}");
    // Each rendering of the chart generates new certificates.
    cluster.with_cluster_file(&["diff", "--exit-code"])?;
    start_server(cluster, "near", "cp1", false)?;
    expect_response(cluster, "near", "near.default.svc.cluster.local", "near")
}

fn add_worker(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    cluster.add_machine("w1")?;
    start_server(cluster, "far", "w1", false)?;
    start_server(cluster, "host", "w1", true)?;
    cluster.apply_cluster_file(&[])?;
    expect_connected_nodes(cluster)?;
    expect_policy_blocks(cluster, "near", "far")?;

    // The firewall admits other nodes to the host-network backend, but not the node's neighbours.
    for source in [OUTSIDE_ADDRESS, "198.51.100.1"] {
        let response = fetch(source, &format!("{}:8080", W1.address))?;
        ensure!(response.is_none(), "the firewall admitted {source}");
    }
    let port = cluster.kubectl("get service far -o jsonpath={.spec.ports[0].nodePort}")?;
    expect_outside_response(&format!("{}:{port}", CP1.address), "far")?;

    for node in ["cp1", "w1"] {
        let tables = cluster
            .machine(node)?
            .sh("nft list chains | grep -e table -e chain", 120)?;
        ensure!(
            tables.contains("CILIUM_") && !tables.contains("KUBE-SERVICES"),
            "{node}: {tables}"
        );
    }
    let clients = cluster
        .machine("w1")?
        .sh("ss -Htnp dst 127.0.0.1:7445", 120)?;
    ensure!(
        clients.contains("cilium-agent"),
        "Cilium does not use the node's load balancer: {clients}"
    );
    cluster
        .until_prints(
            "-n kube-system exec daemonset/cilium -c cilium-agent -- cilium-health status",
            "2/2 reachable",
        )
        .map(drop)
}

fn reboot_worker(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    cluster.machinectl(&["reboot", "-n", "w1"])?;
    let machine = cluster.machine("w1")?;
    machine.console("w1 is serving the machine API", 1800)?;
    // The plugin is older than this boot, so pods do not depend on the init container that installs it.
    machine.sh("test /opt/cni/bin/cilium-cni -ot /run/systemd/system", 120)?;
    cluster.machinectl(&["status", "--wait", "-n", "w1", "--timeout=1h"])?;
    expect_connected_nodes(cluster)
}

/// Checks a pod address, Services by name in both directions, and a backend on the other node's host network.
fn expect_connected_nodes(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
    expect_response(cluster, "near", "far", "far")?;
    expect_response(cluster, "far", "near", "near")?;
    expect_response(cluster, "near", &pod_address(cluster, "far")?, "far")?;
    expect_response(cluster, "near", "host", "host")
}
