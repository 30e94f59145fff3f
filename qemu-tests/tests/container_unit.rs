//! Tests three control planes whose etcd members run as systemd units. They form a cluster and
//! survive a killed member and a power cut, and one member leaves and rejoins.

use anyhow::ensure;
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn etcd_members_run_as_systemd_units_can_join_crash_leave_and_rejoin() -> anyhow::Result<()> {
    let as_units = ["--etcd-run-as", "unit"];
    let mut cluster = Cluster::with_gen_config_args("container-unit", &ALL, &as_units)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&ALL, 180)?;
    for name in ALL {
        let services =
            cluster.machinectl(&["services", "-n", &cluster.node_argument(name)?], 30)?;
        let unit = services.lines().find(|line| line.contains("etcd.service"));
        ensure!(
            unit.is_some_and(|line| line.contains("active") && !line.contains("inactive")),
            "{name}: {services}"
        );
    }

    cluster.node("cp2")?.restart_by_kill("etcd.service")?;
    cluster.until_joined(&ALL, 120)?;
    cluster.cut_power("cp3")?;
    cluster.power_on(&["cp3"])?;
    cluster.until_joined(&ALL, 180)?;

    let at = cluster.node_argument("cp3")?;
    cluster.machinectl(&["etcd", "leave", "-n", &at], 60)?;
    cluster.until_left_etcd("cp3")?;
    let members = cluster.members(
        &["cp1", "cp2"],
        &Deadline::new(60, "the remaining etcd members"),
    )?;
    ensure!(members.len() == 2, "expected two etcd members: {members:?}");
    let services = cluster.machinectl(&["services", "-n", &at], 30)?;
    let unit = services.lines().find(|line| line.contains("etcd.service"));
    ensure!(
        unit.is_some_and(|line| line.contains("inactive")),
        "{services}"
    );
    cluster.machinectl(&["etcd", "join", "-n", &at], 60)?;
    cluster.until_joined(&ALL, 180)?;
    cluster.done();
    Ok(())
}
