//! Tests three machines with the role `etcd` and two control planes. etcd is bootstrapped on one
//! machine, the others join, and the API servers use it.
//!
//! One etcd machine then loses its disk and rejoins, one leaves and rejoins, and two are asked to
//! reboot and do so one at a time. Finally all machines lose power at once.

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const ETCD: [&str; 3] = ["etcd1", "etcd2", "etcd3"];
const CONTROL_PLANES: [&str; 2] = ["cp1", "cp2"];
const ALL: [&str; 5] = ["etcd1", "etcd2", "etcd3", "cp1", "cp2"];

#[test]
fn cluster_with_dedicated_etcd_machines_survives_member_loss_and_reboots() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_dedicated_etcd("container-role", &ETCD, &CONTROL_PLANES)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    bootstrap_etcd_then_kubernetes(&mut cluster)?;
    for name in ETCD {
        check_only_etcd_runs(&cluster, name)?;
    }

    let before = member_id(&cluster, "etcd1", &["etcd2", "etcd3"])?;
    cluster.cut_power("etcd1")?;
    until_served(&mut cluster, 60)?;
    cluster.node("etcd1")?.wipe_disk()?;
    cluster.power_on(&["etcd1"])?;
    cluster.enrol(&["etcd1"])?;
    cluster.until(180, "etcd1 to rejoin as a new etcd member", |this, _| {
        let now = member_id(this, "etcd1", &["etcd2", "etcd3"])?;
        ensure!(now != before, "the member ID is still {now}");
        Ok(())
    })?;
    cluster.until_voters(&ETCD, 180)?;
    until_served(&mut cluster, 60)?;

    cluster.node("etcd2")?.kill("etcd.service")?;
    cluster.node("etcd2")?.kill("machined.service")?;
    cluster.until_voters(&ETCD, 120)?;

    let at = cluster.node_argument("etcd3")?;
    cluster.machinectl(&["etcd", "leave", "-n", &at], 60)?;
    cluster.until_voters(&["etcd1", "etcd2"], 120)?;
    cluster.until_left_etcd("etcd3")?;
    cluster.machinectl(&["etcd", "join", "-n", &at], 60)?;
    cluster.until_voters(&ETCD, 180)?;

    check_reboots_are_serialized(&mut cluster)?;

    let file = cluster.home().join("etcd.snapshot").display().to_string();
    let first = cluster.node_argument("etcd1")?;
    cluster.machinectl(&["etcd", "snapshot", &file, "-n", &first], 60)?;
    for name in ALL {
        cluster.cut_power(name)?;
    }
    cluster.power_on(&ALL)?;
    cluster.until_voters(&ETCD, 180)?;
    until_served(&mut cluster, 180)?;
    cluster.until_settled(&ALL)?;
    let all: Vec<_> = ALL
        .iter()
        .map(|name| cluster.node_argument(name))
        .collect::<Result<_, _>>()?;
    let health = cluster.machinectl_output(&["health", "-n", &all.join(",")], 60)?;
    ensure!(
        !health.stdout.contains("Kubernetes does not report"),
        "{}",
        health.stdout
    );
    cluster.done();
    Ok(())
}

/// Checks that while one etcd machine reboots, a reboot of another is rejected until the first is
/// healthy again.
fn check_reboots_are_serialized(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.until_settled(&ETCD)?;
    let (second, third) = (
        cluster.node_argument("etcd2")?,
        cluster.node_argument("etcd3")?,
    );
    cluster.machinectl(&["reboot", "-n", &second], 60)?;
    let refused = cluster.machinectl_output(&["reboot", "-n", &third], 60)?;
    let stderr = &refused.stderr;
    let explained =
        stderr.contains("holds the maintenance lock") || stderr.contains("voters would respond");
    ensure!(refused.code != 0 && explained, "{stderr}");
    cluster.complete_reboot("etcd2", 120)?;
    until_served(cluster, 60)?;
    cluster.until(180, "etcd3 to accept the reboot request", |this, _| {
        this.machinectl(&["reboot", "-n", &third], 60).map(drop)
    })?;
    cluster.complete_reboot("etcd3", 120)?;
    cluster.until_voters(&ETCD, 180)?;
    cluster.until_settled(&ETCD)
}

/// Bootstraps etcd, then Kubernetes. A control plane that is bootstrapped too early waits for etcd,
/// and a bootstrap that would create a second cluster is rejected.
fn bootstrap_etcd_then_kubernetes(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (first, second, cp) = (
        cluster.node_argument("etcd1")?,
        cluster.node_argument("etcd2")?,
        cluster.node_argument("cp1")?,
    );
    cluster.machinectl(&["bootstrap", "-n", &cp], 60)?;
    cluster.until(60, "cp1 to wait for etcd", |this, deadline| {
        let result = this.machinectl_quietly(&["status", "-n", &cp], deadline)?;
        let waits = result
            .stdout
            .contains("no etcd member is listening at 192.0.2.11");
        ensure!(waits, "{}", result.stdout);
        Ok(())
    })?;
    let args = ["bootstrap", "-n", &first, "--wait", "--timeout", "10h"];
    cluster.machinectl(&args, 180)?;
    let again = cluster.machinectl_output(&["bootstrap", "-n", &second], 60)?;
    ensure!(again.code != 0, "a second etcd bootstrap was accepted");
    cluster.until_voters(&ETCD, 180)?;
    cluster.until_settled(&CONTROL_PLANES)?;
    cluster.fetch_kubeconfig("cp2")?;
    until_served(cluster, 60)?;

    let refused = cluster.machinectl_output(&["etcd", "members", "-n", &cp], 30)?;
    let explained = refused
        .stderr
        .contains("192.0.2.11, 192.0.2.12, 192.0.2.13");
    ensure!(refused.code != 0 && explained, "{}", refused.stderr);
    let nodes = cluster.ready_nodes(&Deadline::new(30, "the list of Ready nodes"))?;
    ensure!(nodes == CONTROL_PLANES, "unexpected Ready nodes: {nodes:?}");
    Ok(())
}

fn until_served(cluster: &mut Cluster, seconds: u64) -> anyhow::Result<()> {
    cluster.until(seconds, "the API server to respond", |this, deadline| {
        let result = this.kubectl(&["get", "--raw", "/readyz"], deadline)?;
        ensure!(
            result.code == 0 && result.stdout.contains("ok"),
            "{}",
            result.stderr
        );
        Ok(())
    })
}

fn check_only_etcd_runs(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let services = cluster.machinectl(&["services", "-n", &cluster.node_argument(name)?], 30)?;
    let unit = |unit: &str| services.lines().find(|line| line.contains(unit));
    let is_active = |line: &&str| line.contains("active") && !line.contains("inactive");
    ensure!(
        unit("etcd.service").filter(is_active).is_some(),
        "{services}"
    );
    ensure!(
        unit("kubelet.service").filter(is_active).is_none(),
        "{services}"
    );
    ensure!(
        unit("containerd.service").filter(is_active).is_none(),
        "{services}"
    );
    Ok(())
}

fn member_id(cluster: &Cluster, name: &str, at: &[&str]) -> anyhow::Result<String> {
    let deadline = Deadline::new(60, format!("{name}'s etcd member ID"));
    let members = cluster.members(at, &deadline)?;
    let member = members.into_iter().find(|member| member.name == name);
    Ok(member.context("the machine is not an etcd member")?.id)
}
