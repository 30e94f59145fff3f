//! Tests a rollout from an older agent that does not seal rollout records. Both agent versions act as
//! the leader during the rollout. The machines are VMs, because that agent cannot run in a container.
//!
//! `MACHINECTL` is the older release's client.

use anyhow::ensure;
use qemu_tests::{Image, LocalCluster, TestDir, UPGRADE_TIMEOUT, machinectl, release};

#[test]
fn rollout_from_an_agent_without_seals_finishes_and_is_sealed() -> anyhow::Result<()> {
    let test_dir = TestDir::new("previous-rollout")?;
    let cluster = LocalCluster::new(test_dir.path(), "mixed")?;
    cluster.create_upgradable(&Image::from_env()?, 3, 0, &[])?;
    let rollout = ["rollout", "start", &release("0.0.2")?, "--wait"];
    machinectl(cluster.home, &rollout, 3 * UPGRADE_TIMEOUT)?;

    let status = cluster.machinectl(&["status", "-o", "json"])?;
    let upgraded = status.matches("\"running\": \"0.0.2\"").count();
    ensure!(upgraded == 3, "{status}");
    let get = "-n kube-system get configmap machined-rollout -o jsonpath={.data.seal}";
    let seal = cluster.kubectl("cp1", &get.split(' ').collect::<Vec<_>>())?;
    ensure!(!seal.is_empty(), "the new agents did not seal the record");
    drop(cluster);
    test_dir.done();
    Ok(())
}
