//! Tests a container machine's A/B slots with ordinary signed releases.

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir, release, until, upgrade};

fn ensure_version(cluster: &ContainerCluster, version: &str) -> anyhow::Result<()> {
    let release = cluster.shell("cp1", "cat /usr/lib/os-release")?;
    let mut lines = release.lines().map(|line| line.replace('"', ""));
    ensure!(
        lines.any(|line| line == format!("IMAGE_VERSION={version}")),
        "{release}"
    );
    Ok(())
}

#[test]
fn damaged_release_is_rolled_back_and_a_good_release_is_kept_until_a_rollback() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("container-upgrade")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;

    let refused = cluster.failure_of(&["upgrade", &release("damaged")?, "-n", "cp1"])?;
    ensure!(
        refused.contains("rolled back to version 0.0.0"),
        "{refused}"
    );
    ensure!(
        cluster
            .console("cp1")?
            .matches("/usr does not match its hash")
            .count()
            == 3
    );
    cluster.machinectl(&["status", "--wait"])?;

    upgrade(cluster.home, "cp1", "0.0.1")?;
    cluster.machinectl(&["cluster", "stop", "local"])?;
    cluster.machinectl(&["cluster", "start", "local"])?;
    cluster.machinectl(&["status", "--wait"])?;
    ensure_version(&cluster, "0.0.1")?;

    cluster.machinectl(&["rollback", "-n", "cp1"])?;
    ensure_version(&cluster, "0.0.0")?;
    let events = cluster.machinectl(&["events", "-n", "cp1"])?;
    ensure!(!events.contains("could not check the config"), "{events}");

    cluster.machinectl(&["shutdown", "-n", "cp1", "--force"])?;
    until(120, "the launcher to exit", || {
        Ok(cluster
            .machinectl(&["cluster", "list"])?
            .contains("stopped"))
    })?;
    ensure!(
        cluster
            .console("cp1")?
            .contains("the machine has powered off")
    );
    drop(cluster);
    test_dir.done();
    Ok(())
}

#[test]
fn release_with_a_crashing_kubelet_is_rolled_back() -> anyhow::Result<()> {
    let test_dir = TestDir::new("container-kubelet-crashes")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    let output = cluster.failure_of(&["upgrade", &release("kubelet-crashes")?, "-n", "cp1"])?;
    ensure!(
        output.contains("rolled back to version 0.0.0") && output.contains("kubelet"),
        "{output}"
    );
    cluster.machinectl(&["status", "--wait"])?;
    ensure_version(&cluster, "0.0.0")?;
    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}
