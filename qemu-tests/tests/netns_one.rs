//! A machine of namespaces becomes a cluster of one, and comes back after a power cut. What this
//! story shows first is that such a machine is one. Its services lie inside the pods' range, a worker's node gets its role,
//! and what a person deleted stays away.

use anyhow::ensure;
use qemu_tests::netns::Cluster;
use qemu_tests::put;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

const RANGES: [&str; 4] = [
    "--pod-subnet",
    "10.96.0.0/12",
    "--service-subnet",
    "10.96.0.0/20",
];

/// As a worker's kubelet registers it, and its agent asks for it to be named.
const WORKER: &str = r#"{"apiVersion": "v1", "kind": "Node",
"metadata": {"name": "w1", "annotations": {"machined/worker-role": "yes"}}}"#;

/// A node's subnet, and its role.
const GIVEN: &str = r"jsonpath={.spec.podCIDR} {.metadata.labels.node-role\.kubernetes\.io/worker}";

#[test]
fn a_machine_becomes_a_cluster_and_stays_one() -> anyhow::Result<()> {
    let mut cluster = Cluster::with("netns-one", DOUBLE, &["cp1"], &RANGES)?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_together(&["cp1"], 60)?;

    // Spegel writes this file once, when its pod starts.
    let spegel = cluster
        .node("cp1")?
        .path("/etc/containerd/certs.d/_default")?;
    std::fs::create_dir_all(&spegel)?;
    let spegel = spegel.join("hosts.toml");
    put(&spegel, "[host.'http://192.0.2.21:30020']\n")?;

    cluster.node("cp1")?.kill("machined.service")?;
    cluster.node("cp1")?.console("node: the agent ended", 10)?;
    let at = cluster.at("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 120)?;
    ensure!(spegel.exists(), "the agent removed an add-on's hosts.toml");

    // As guides for other networks have it.
    let deleted = ["-n", "kube-system", "delete", "daemonset/kube-proxy"];
    cluster.until(60, "kube-proxy to be deleted", |cluster, deadline| {
        let gone = cluster.kubectl(&deleted, deadline)?;
        ensure!(gone.code == 0, "{}", gone.stderr);
        Ok(())
    })?;

    cluster.cut_power("cp1")?;
    let gone = cluster.machinectl_ends(&["status", "-n", &at, "--request-timeout", "2s"], 30)?;
    ensure!(gone.code != 0, "it answers without power");
    cluster.power_on(&["cp1"])?;
    cluster
        .node("cp1")?
        .console("cp1 serves the machine API", 60)?;
    cluster.machinectl(&settled, 180)?;
    cluster.until_together(&["cp1"], 60)?;
    let left = ["-n", "kube-system", "get", "daemonsets", "-o", "name"];
    cluster.until(60, "the API server to list add-ons", |cluster, deadline| {
        let left = cluster.kubectl(&left, deadline)?;
        ensure!(left.code == 0, "{}", left.stderr);
        ensure!(
            left.stdout.trim() == "daemonset.apps/coredns",
            "kube-proxy is back: {}",
            left.stdout
        );
        Ok(())
    })?;

    let file = cluster.home().join("w1.json");
    put(&file, WORKER)?;
    let file = file.display().to_string();
    cluster.until(60, "a worker's node to be there", |cluster, deadline| {
        let made = cluster.kubectl(&["apply", "-f", &file], deadline)?;
        ensure!(made.code == 0, "{}", made.stderr);
        Ok(())
    })?;
    cluster.until(
        60,
        "w1 to have a subnet and its role",
        |cluster, deadline| {
            let given = cluster.kubectl(&["get", "node", "w1", "-o", GIVEN], deadline)?;
            // The first 16 are services', the next one is cp1's.
            ensure!(
                given.stdout == "10.96.17.0/24 yes",
                "it has {}",
                given.stdout
            );
            Ok(())
        },
    )?;
    cluster.done();
    Ok(())
}
