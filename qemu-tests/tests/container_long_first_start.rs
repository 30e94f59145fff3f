//! Tests that a bootstrap finishes although etcd was interrupted after it had created its
//! write-ahead log, and before it wrote the first entry.

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const LOG_NAME: &str = "0000000000000000-0000000000000000.wal";
const EMPTY_LOG: &[u8] = include_bytes!("../../agent/node/src/etcd/empty.wal");

fn bootstrap_from_empty_log(run_as: &str, cut_power: bool) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(&format!("container-log-{run_as}"), &["cp1"])?;
    cluster.add_to_configs("cluster", &format!("  etcd: {{runAs: {run_as}}}\n"))?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;

    // The real gap is too short to hit, so etcd fails until the test has put the log in place.
    let node = cluster.node("cp1")?;
    node.sh("mount --bind /usr/bin/false /usr/bin/etcd", 30)?;
    let at = cluster.node_argument("cp1")?;
    cluster.machinectl(&["bootstrap", "-n", &at], 60)?;
    let write_log = format!(
        "cd /var/lib/etcd; mkdir -p member/wal; echo {} | base64 -d >member/wal/{LOG_NAME}; sync -f .",
        data_encoding::BASE64.encode(EMPTY_LOG)
    );
    cluster.node("cp1")?.sh(&write_log, 30)?;
    if cut_power {
        cluster.cut_power("cp1")?;
        cluster.power_on(&["cp1"])?;
    } else {
        cluster.node("cp1")?.sh("umount -l /usr/bin/etcd", 30)?;
    }

    cluster.machinectl(&["status", "-n", &at, "--wait", "--timeout", "10h"], 300)?;
    let mut entries = std::fs::read_dir(cluster.node("cp1")?.path("/var/lib/etcd")?)?.flatten();
    ensure!(
        entries.any(|entry| entry.file_name().to_string_lossy().contains("empty-log")),
        "the empty log was not set aside"
    );
    cluster.done();
    Ok(())
}

#[test]
fn bootstrap_finishes_after_the_etcd_pod_was_killed() -> anyhow::Result<()> {
    bootstrap_from_empty_log("pod", false)
}

#[test]
fn bootstrap_of_an_etcd_unit_finishes_after_a_power_cut() -> anyhow::Result<()> {
    bootstrap_from_empty_log("unit", true)
}
