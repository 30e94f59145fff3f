//! Tests that one machine bootstraps a cluster, and recovers from a killed agent and a power cut.
//!
//! It also covers a service subnet inside the pod subnet, the role label of a worker's Node, and
//! that an add-on deleted by a user is not recreated.

use anyhow::ensure;
use qemu_tests::netns::Cluster;
use qemu_tests::put;

const OVERLAPPING_SUBNETS: [&str; 4] = [
    "--pod-subnet",
    "10.96.0.0/12",
    "--service-subnet",
    "10.96.0.0/20",
];

/// A Node as a worker's kubelet registers it, with the annotation by which its agent requests the
/// role label.
const WORKER: &str = r#"{"apiVersion": "v1", "kind": "Node",
"metadata": {"name": "w1", "annotations": {"machined/worker-role": "yes"}}}"#;

/// Selects a node's pod subnet and its worker role label.
const SUBNET_AND_ROLE: &str =
    r"jsonpath={.spec.podCIDR} {.metadata.labels.node-role\.kubernetes\.io/worker}";

#[test]
fn single_node_cluster_survives_an_agent_kill_and_a_power_cut() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::with_gen_config_args("container-one", &["cp1"], &OVERLAPPING_SUBNETS)?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&["cp1"], 60)?;

    // Spegel writes this file once, when its pod starts.
    let spegel = "/etc/containerd/certs.d/_default";
    let hosts = "[host.'http://192.0.2.21:30020']";
    let write = format!("mkdir -p {spegel}; echo \"{hosts}\" >{spegel}/hosts.toml");
    cluster.node("cp1")?.sh(&write, 30)?;
    let spegel = cluster.node("cp1")?.path(spegel)?.join("hosts.toml");

    cluster.node("cp1")?.restart_by_kill("machined.service")?;
    let at = cluster.node_argument("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 120)?;
    ensure!(spegel.exists(), "the agent removed an add-on's hosts.toml");

    // The install guides of other network add-ons tell users to delete kube-proxy.
    let deleted = ["-n", "kube-system", "delete", "daemonset/kube-proxy"];
    cluster.until(60, "kube-proxy to be deleted", |cluster, deadline| {
        let result = cluster.kubectl(&deleted, deadline)?;
        ensure!(result.code == 0, "{}", result.stderr);
        Ok(())
    })?;

    cluster.cut_power("cp1")?;
    let result =
        cluster.machinectl_output(&["status", "-n", &at, "--request-timeout", "2s"], 30)?;
    ensure!(
        result.code != 0,
        "the machine responds although its power is cut"
    );
    cluster.power_on(&["cp1"])?;
    cluster
        .node("cp1")?
        .console("cp1 is serving the machine API", 60)?;
    cluster.machinectl(&settled, 180)?;
    cluster.until_joined(&["cp1"], 60)?;
    let daemonsets = ["-n", "kube-system", "get", "daemonsets", "-o", "name"];
    cluster.until(60, "the API server to list add-ons", |cluster, deadline| {
        let daemonsets = cluster.kubectl(&daemonsets, deadline)?;
        ensure!(daemonsets.code == 0, "{}", daemonsets.stderr);
        ensure!(
            daemonsets.stdout.trim() == "daemonset.apps/coredns",
            "kube-proxy was recreated: {}",
            daemonsets.stdout
        );
        Ok(())
    })?;

    let file = cluster.home().join("w1.json");
    put(&file, WORKER)?;
    let file = file.display().to_string();
    cluster.until(60, "a worker's Node to be created", |cluster, deadline| {
        let applied = cluster.kubectl(&["apply", "-f", &file], deadline)?;
        ensure!(applied.code == 0, "{}", applied.stderr);
        Ok(())
    })?;
    cluster.until(
        60,
        "w1 to have a subnet and its role",
        |cluster, deadline| {
            let assigned =
                cluster.kubectl(&["get", "node", "w1", "-o", SUBNET_AND_ROLE], deadline)?;
            // The first 16 /24 subnets belong to services, and the next one to cp1.
            ensure!(
                assigned.stdout == "10.96.17.0/24 yes",
                "unexpected subnet and role: {}",
                assigned.stdout
            );
            Ok(())
        },
    )?;
    cluster.done();
    Ok(())
}
