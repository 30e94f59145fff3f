//! Tests the recoveries that replace a static pod, each with a kubelet that has not reached an API
//! server since its start and therefore deletes no pod.

use anyhow::ensure;
use qemu_tests::netns::Cluster;

#[test]
fn bad_flag_is_reverted_after_a_power_cut_and_an_agent_kill() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-bad-flag", &["cp1"])?;
    let at = cluster.node_argument("cp1")?;
    let flag = "\ncluster:\n  apiServer: {extraArgs: {audit-log-path: /proc/audit.log}}\n";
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
    ensure!(waited.stderr.contains("ensureLogFile"), "{}", waited.stderr);
    cluster.until_joined(&["cp1"], 60)?;
    cluster.done();
    Ok(())
}

/// The outdated etcd keeps running here, so a kubelet restart alone would not help.
#[test]
fn etcd_is_recovered_on_a_control_plane_that_booted_without_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-recover-after-boot", &["cp1", "cp2"])?;
    let at = cluster.node_argument("cp1")?;
    cluster.cut_power("cp2")?;
    cluster.cut_power("cp1")?;
    cluster.power_on(&["cp1"])?;
    cluster.until(120, "etcd to start", |this, _| {
        this.node("cp1")?
            .sh("grep -qx etcd /proc/[0-9]*/comm", 30)
            .map(drop)
    })?;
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

/// The tried API server hangs instead of crashing, so only the end of the trial reverts the config.
/// The other control plane does not help, because cp1's kubelet uses the local API server.
#[test]
fn tried_config_is_reverted_while_the_local_api_server_hangs() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-try-api-server", &["cp1", "cp2"])?;
    let at = cluster.node_argument("cp1")?;
    let flag = "\ncluster:\n  apiServer: {extraArgs: {v: '1'}}\n";
    let config = cluster.edit_config("cp1", "\ncluster:\n", flag)?;
    let try_config = [
        "apply-config",
        "-n",
        &at,
        "-f",
        &config,
        "--mode",
        "try",
        "--timeout",
        "3m",
    ];
    cluster.machinectl(&try_config, 60)?;
    cluster.until(
        150,
        "the tried API server to log its flags",
        |this, deadline| {
            let log = this.machinectl_quietly(&["logs", "kube-apiserver", "-n", &at], deadline)?;
            ensure!(log.stdout.contains("FLAG: "), "{}", log.stderr);
            Ok(())
        },
    )?;
    cluster.node("cp1")?.freeze("kube-apiserver")?;
    cluster.machinectl(&["service", "restart", "kubelet", "-n", &at], 60)?;
    cluster.until(400, "the agent to stop the tried pod", |this, deadline| {
        let events = this
            .machinectl_quietly(&["events", "-n", &at], deadline)?
            .stdout;
        ensure!(
            events.contains("stop the outdated pod kube-apiserver"),
            "{events}"
        );
        Ok(())
    })?;
    cluster.machinectl(&["status", "-n", &at, "--wait", "--timeout", "10h"], 300)?;
    cluster.until_joined(&["cp1", "cp2"], 60)?;
    cluster.done();
    Ok(())
}
