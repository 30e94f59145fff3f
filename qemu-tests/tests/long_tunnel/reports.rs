//! Checks the conditions, diagnostics and metrics that report the tunnel's state.
//!
//! A busy emulated machine's system clock runs ahead of WireGuard's timers, so a working peer can
//! appear disconnected until its next handshake. The checks wait for that handshake.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::tunnel::{CP1, DIRECTIONS, KEY_ANNOTATION, NODES, W1, query};
use qemu_tests::{RoutedCluster, RoutedNode, run, until};
use serde_json::Value;

const NEXT_HANDSHAKE_SECONDS: u64 = 240;

pub(crate) fn condition_names_the_setting(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for (node, other) in DIRECTIONS {
        until(90, &format!("the condition on {}", node.name), || {
            Ok(
                matches!(network_conditions(cluster, node)?.as_slice(), [only] if only["name"] == "pod-network-unroutable"),
            )
        })?;
        let text = Value::from(network_conditions(cluster, node)?).to_string();
        ensure!(
            text.contains(other.name) && text.contains("cluster.networkAddon.tunnel"),
            "the condition does not name the other node and the setting: {text}"
        );
    }
    Ok(())
}

pub(crate) fn conditions_are_cleared(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    NODES.into_iter().try_for_each(|node| {
        until(
            NEXT_HANDSHAKE_SECONDS,
            "the pod network's conditions to clear",
            || Ok(network_conditions(cluster, node)?.is_empty()),
        )
    })
}

fn network_conditions(cluster: &RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<Vec<Value>> {
    let mut conditions: Vec<Value> =
        serde_json::from_value(query(cluster, node, &["status"])?["conditions"].clone())?;
    conditions.retain(|condition| condition["object"] == "pod network");
    Ok(conditions)
}

pub(crate) fn host_network_lists_the_peer(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for (node, other) in DIRECTIONS {
        let network = query(cluster, node, &["host", "network"])?;
        let peers = &network["tunnel"]["peers"];
        let [peer]: [Value; 1] = serde_json::from_value(peers.clone())
            .with_context(|| format!("expected one peer: {peers}"))?;
        let object = node_object(cluster, other)?;
        ensure!(
            peer["node"] == other.name
                && peer["publicKey"] == object["metadata"]["annotations"][KEY_ANNOTATION]
                && peer["endpoint"] == format!("{}:51820", other.address)
                && peer["allowedIps"] == object["spec"]["podCIDRs"],
            "the peer does not match the Node {}: {peer}",
            other.name
        );
        for field in ["lastHandshakeMs", "rxBytes", "txBytes"] {
            ensure!(
                peer[field].as_u64() > Some(0),
                "the peer has no {field}: {peer}"
            );
        }
    }
    until(
        NEXT_HANDSHAKE_SECONDS,
        "the table to show a connected peer",
        || {
            Ok(cluster
                .machinectl(&["host", "network", "-n", W1.name])?
                .contains("1 of 1 peer connected"))
        },
    )
}

pub(crate) fn metrics_list_the_peer(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let (secrets, folder) = (cluster.path("secrets.yaml"), cluster.path("monitoring"));
    cluster.machinectl(&["gen", "prometheus", "--secrets", &secrets, "-o", &folder])?;
    let handshake = format!(
        "machined_tunnel_peer_handshake_seconds{{peer=\"{}\"}}",
        CP1.name
    );
    ensure!(
        worker_metric(&folder, &handshake)? > 0.0,
        "{handshake} reports no handshake"
    );
    until(
        NEXT_HANDSHAKE_SECONDS,
        "the metrics to count a connected peer",
        || Ok(worker_metric(&folder, "machined_tunnel_peers{state=\"connected\"}")? == 1.0),
    )
}

fn worker_metric(folder: &str, series: &str) -> anyhow::Result<f64> {
    let [ca, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| format!("{folder}/{name}"));
    let (target, url) = (
        format!("::{}:50000", W1.address),
        format!("https://{}/metrics", W1.name),
    );
    let request = [
        "-fsS",
        "--http2",
        "--noproxy",
        "*",
        "--connect-to",
        &target,
        &url,
    ];
    let tls = ["--cacert", &ca, "--cert", &certificate, "--key", &key];
    let output = run(Path::new("curl"), &[&request[..], &tls].concat(), &[], 60)?;
    ensure!(
        output.code == 0,
        "cannot read the metrics: {}",
        output.stderr
    );
    let value = output
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix(series));
    Ok(value
        .with_context(|| format!("the metrics have no {series}"))?
        .trim()
        .parse()?)
}

/// Returns the public key in a Node's annotation.
pub(crate) fn published_key(
    cluster: &RoutedCluster<'_>,
    node: RoutedNode,
) -> anyhow::Result<Option<String>> {
    Ok(
        node_object(cluster, node)?["metadata"]["annotations"][KEY_ANNOTATION]
            .as_str()
            .map(str::to_owned),
    )
}

fn node_object(cluster: &RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&cluster.kubectl(&format!(
        "get --raw /api/v1/nodes/{}",
        node.name
    ))?)?)
}
