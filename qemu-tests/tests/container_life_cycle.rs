//! Tests the life of a cluster of container machines: its creation, a power cut, a second machine, a
//! reset, and its removal.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir, ensure_pod_resolves_names, until};

#[test]
fn cluster_of_containers_survives_a_power_cut_grows_and_leaves_nothing_behind() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("container-life-cycle")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    let ready = "jsonpath={.status.numberReady}";
    ensure!(cluster.kube(&["-n", "kube-system", "get", "daemonset/coredns", "-o", ready])? == "1");
    ensure_pod_resolves_names(cluster.home, &cluster.kubeconfig())?;
    cluster.machinectl(&["health"])?;
    cluster.machinectl(&["diff", "-f", &cluster.file()])?;

    machine_sees_nothing_of_the_host(&cluster)?;
    impossible_setting_is_refused_by_name(&cluster)?;
    power_cut_loses_only_unsynced_data(&cluster)?;
    added_machine_joins_and_a_reset_returns_it_to_maintenance_mode(&cluster)?;

    cluster.kill("cp1.pid")?;
    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}

fn machine_sees_nothing_of_the_host(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let failed = cluster.shell("cp1", "systemctl --failed --no-legend")?;
    ensure!(failed.is_empty(), "{failed}");
    let devices = cluster.shell(
        "cp1",
        "find /sys/block /sys/class/block -mindepth 1; find /dev -type b",
    )?;
    ensure!(devices.is_empty(), "{devices}");
    cluster.shell("cp1", "test ! -w /proc/sys/kernel/panic")?;
    let disks = cluster.machinectl(&["host", "disks", "-n", "cp1", "-o", "json"])?;
    ensure!(disks.contains("\"disks\": []"), "{disks}");
    Ok(())
}

fn impossible_setting_is_refused_by_name(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let (plain, with_module) = ("  machine:\n", "  machine:\n    kernelModules: [dummy]\n");
    cluster.edit_file(plain, with_module)?;
    let refusal = cluster.failure_of(&["apply", "--yes", "-f", &cluster.file()])?;
    ensure!(
        refusal.contains("machine.kernelModules") && refusal.contains("container machine"),
        "{refusal}"
    );
    cluster.edit_file(with_module, plain)
}

fn power_cut_loses_only_unsynced_data(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let (request, acknowledged) = (cluster.api_client()?, AtomicUsize::new(0));
    let path = "/api/v1/namespaces/default/configmaps";
    let write = |number| {
        let object = format!(r#"{{"metadata": {{"name": "write-{number}"}}}}"#);
        request(
            path,
            &["-H", "Content-Type: application/json", "-d", &object],
        )
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while acknowledged.load(Ordering::SeqCst) < 3000
                && write(acknowledged.load(Ordering::SeqCst)).is_ok()
            {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        });
        until(60, "20 writes", || {
            Ok(acknowledged.load(Ordering::SeqCst) >= 20)
        })?;
        let files = "echo kept >/var/synced; sync /var/synced /var; echo lost >/var/unsynced";
        cluster.shell("cp1", files)?;
        cluster.machinectl(&["cluster", "stop", "local"])
    })?;
    let refusal = cluster.failure_of(&["cluster", "start", "local", "cp1", "--wipe"])?;
    ensure!(refusal.contains("the only control plane"), "{refusal}");
    cluster.machinectl(&["cluster", "start", "local"])?;
    cluster.machinectl(&["status", "--wait"])?;
    let files = cluster.shell("cp1", "cat /var/synced; cat /var/unsynced || true")?;
    ensure!(files == "kept\n", "{files:?}");
    let stored = cluster.kube(&["get", "configmaps", "-o", "name"])?;
    for number in 0..acknowledged.into_inner() {
        ensure!(
            stored.contains(&format!("/write-{number}\n")),
            "write {number} is lost"
        );
    }
    Ok(())
}

fn added_machine_joins_and_a_reset_returns_it_to_maintenance_mode(
    cluster: &ContainerCluster,
) -> anyhow::Result<()> {
    // The new machine must reach the running one, although the network's process is new.
    cluster.kill("network/pid")?;
    cluster.machinectl(&["cluster", "add", "local", "w1"])?;
    cluster.machinectl(&["apply", "--yes", "-f", &cluster.file()])?;
    cluster.kube(&["wait", "--for=condition=Ready", "node/w1", "--timeout=0"])?;

    cluster.shell("w1", "echo old >/var/old; sync /var/old /var")?;
    cluster.machinectl(&["reset", "-n", "w1", "--yes"])?;
    until(120, "w1 to wait for a config", || {
        Ok(cluster.console("w1")?.matches("reset: done").count() == 1
            && cluster
                .console("w1")?
                .rsplit("reset: done")
                .next()
                .is_some_and(|rest| rest.contains("machined: maintenance")))
    })?;
    cluster.shell("w1", "test ! -e /var/old")?;
    Ok(())
}
