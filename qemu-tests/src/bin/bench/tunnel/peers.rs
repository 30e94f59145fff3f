//! Measures the CPU time of a reconcile pass with few and with many tunnel peers. All of a machine's
//! peers but one are fake Node objects.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use data_encoding::BASE64;
use qemu_tests::tunnel::{
    CP1, KEY_ANNOTATION, NODES, on_router, probe, reconcile_count, shell, wait_until_pods_connect,
    wait_until_ready,
};
use qemu_tests::{Deadline, RoutedCluster, RoutedNode, until};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::client::Client;
use crate::inside;
use crate::reconcile::{fake_node, set_node_count};
use crate::table::Table;

const FEW_PEERS: usize = 3;
const MANY_PEERS: usize = 300;
const RUNS: usize = 3;
/// The number of times that the agent is woken in one run.
const WAKES: u64 = 20;

pub(super) fn compare(cluster: &mut RoutedCluster<'_>, table: &mut Table) -> anyhow::Result<()> {
    // The router discards the handshakes for the fake peers.
    on_router("ip route add blackhole 198.18.0.0/23")?;
    let (few, many) = (measure(cluster, FEW_PEERS)?, measure(cluster, MANY_PEERS)?);
    for ((node, few), many) in NODES.iter().zip(few).zip(many) {
        let figure = format!(
            "CPU time of a {} pass with {MANY_PEERS} tunnel peers | with {FEW_PEERS}",
            node.role
        );
        table.compare(&figure, "ms", &many, &few, 1.5);
    }
    wait_until_pods_connect(cluster)
}

/// Returns each node's runs, in milliseconds per pass.
fn measure(cluster: &mut RoutedCluster<'_>, peers: usize) -> anyhow::Result<[Vec<f64>; 2]> {
    set_peer_count(cluster, peers)?;
    let mut costs = [const { Vec::new() }; 2];
    for run in 1..=RUNS {
        for (node, costs) in NODES.into_iter().zip(&mut costs) {
            let cost = measure_pass(cluster, node)?;
            eprintln!(
                "bench: run {run}: a pass on {} with {peers} peers took {cost:.2} ms of CPU time",
                node.name
            );
            costs.push(cost);
        }
    }
    Ok(costs)
}

fn set_peer_count(cluster: &mut RoutedCluster<'_>, peers: usize) -> anyhow::Result<()> {
    // Running agents would reload their firewall for each new Node, which is slow under emulation.
    for node in NODES {
        shell(cluster, node, "systemctl stop machined")?;
    }
    let client = Client::from_kubeconfig(&cluster.kubeconfig())?;
    let api = SocketAddr::new(CP1.address.parse()?, 6443);
    let deadline = Deadline::new(900, format!("the Nodes for {peers} peers"));
    inside::run(
        || Ok(()),
        || async {
            tokio::time::timeout(
                deadline.left()?,
                set_node_count(&client, api, peers, fake_peer),
            )
            .await?
        },
    )?;
    for node in NODES {
        shell(cluster, node, "systemctl start machined")?;
    }
    for node in NODES {
        wait_until_ready(cluster, node)?;
        until(120, &format!("{peers} peers on {}", node.name), || {
            Ok(
                probe(cluster, node, "./wg show cni-wg allowed-ips | grep -c /24")?
                    == peers.to_string(),
            )
        })?;
    }
    Ok(())
}

fn fake_peer(index: usize) -> Value {
    // The real nodes have the first pod subnets.
    let subnet = index + 100;
    let [.., high, low] = subnet.to_be_bytes();
    let pod_subnets = [
        format!("10.{}.{low}.0/24", 244 + high),
        format!("fd00:10:244:{subnet:x}::/64"),
    ];
    let mut key = Sha256::digest(index.to_be_bytes());
    // A Curve25519 public key has 255 bits.
    key[31] &= 0x7f;
    let mut node = fake_node(index);
    node["metadata"]["annotations"] = json!({KEY_ANNOTATION: BASE64.encode(&key)});
    node["spec"] = json!({"podCIDR": pod_subnets[0], "podCIDRs": pod_subnets});
    node["status"]["addresses"][0]["address"] = json!(Ipv4Addr::new(198, 18, high, low));
    node
}

fn measure_pass(cluster: &mut RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<f64> {
    let before = reconcile_count(cluster, node)?;
    let microseconds: f64 =
        probe(cluster, node, &format!("./bench.sh wake_agent {WAKES}"))?.parse()?;
    let passes = reconcile_count(cluster, node)?.saturating_sub(before);
    ensure!(
        passes >= WAKES / 4,
        "the agent on {} ran only {passes} reconcile passes",
        node.name
    );
    Ok(microseconds / 1000.0 / passes as f64)
}
