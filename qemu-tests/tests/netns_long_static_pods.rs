//! Tests the recoveries that replace a static pod, each with a kubelet that has not reached an API
//! server since its start and therefore deletes no pod.

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

#[test]
fn bad_flag_is_reverted_after_a_power_cut_and_an_agent_kill() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("netns-bad-flag", DOUBLE, &["cp1"])?;
    let at = cluster.node_argument("cp1")?;
    let flag = "\ncluster:\n  apiServer: {extraArgs: {tls-min-version: TLS1.3}}\n";
    let config = cluster.edit_config("cp1", "\ncluster:\n", flag)?;
    cluster.machinectl(&["apply-config", "-n", &at, "-f", &config], 60)?;
    cluster.cut_power("cp1")?;
    cluster.power_on(&["cp1"])?;
    cluster.until(240, "the manifest to be restored", |this, deadline| {
        let status = this
            .machinectl_quietly(&["status", "-n", &at], deadline)?
            .stdout;
        ensure!(
            status.contains("has not stopped the outdated kube-apiserver pod"),
            "{status}"
        );
        Ok(())
    })?;
    cluster.node("cp1")?.kill("machined.service")?;

    let waited =
        cluster.machinectl_output(&["status", "-n", &at, "--wait", "--timeout", "10h"], 400)?;
    ensure!(
        waited.stderr.contains("unknown tls version"),
        "{}",
        waited.stderr
    );
    cluster.until_joined(&["cp1"], 60)?;
    cluster.done();
    Ok(())
}

/// The outdated etcd keeps running here, so a kubelet restart alone would not help.
#[test]
fn etcd_is_recovered_on_a_control_plane_that_booted_without_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("netns-recover-after-boot", DOUBLE, &["cp1", "cp2"])?;
    let at = cluster.node_argument("cp1")?;
    cluster.cut_power("cp2")?;
    cluster.cut_power("cp1")?;
    cluster.power_on(&["cp1"])?;
    cluster
        .node("cp1")?
        .console("node: starting pod etcd", 120)?;
    cluster.until(180, "the recovery request to be accepted", |this, _| {
        let recover = ["etcd", "recover", "--from-data", "--force", "-n", &at];
        this.machinectl(&recover, 600).map(drop)
    })?;
    cluster.until_voters(&["cp1"], 600)?;
    cluster.machinectl(&["status", "-n", &at, "--wait", "--timeout", "10h"], 400)?;
    let events = cluster.machinectl(&["events", "-n", &at], 60)?;
    ensure!(events.contains("stop the outdated pod etcd"), "{events}");
    cluster.done();
    Ok(())
}
