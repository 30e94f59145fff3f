//! Tests how extensions reach the machines of a cluster: from `apply`, in rollouts, and from a control
//! plane. Merging and boot entries are mocked here; `long_extensions.rs` uses the real ones.

use anyhow::ensure;
use qemu_tests::netns::{Backend, Cluster};

const MOCK: Backend = Backend::Mock(env!("CARGO_BIN_EXE_node-double"));
const ALL: [&str; 3] = ["cp1", "w1", "w2"];
const OLD: &str = "00000000000000a1";
const NEW: &str = "00000000000000b2";
const TAINT: &str = "machined/extension-missing";

fn cluster(name: &str, workers: &[&str]) -> anyhow::Result<Cluster> {
    let cluster = Cluster::with_workers(name, MOCK, &["cp1"], workers)?;
    let all = [&["cp1"], workers].concat();
    cluster.with_slots(&all)?;
    cluster.set_extension_level(&all, "1.0.0", OLD)?;
    cluster.set_extension_level(&all, "1.1.0", NEW)?;
    Ok(cluster)
}

/// Waits until a node's label has this version of zfs, and the node has the taint only without one.
fn until_node_runs(cluster: &mut Cluster, node: &str, version: &str) -> anyhow::Result<()> {
    let fields = r"-ojsonpath={.metadata.labels.extensions\.machined/zfs} {.spec.taints[*].key}";
    cluster.until(
        180,
        &format!("{node} to run version {version:?} of zfs"),
        |this, deadline| {
            let output = this
                .kubectl(&["get", "node", node, fields], deadline)?
                .stdout;
            ensure!(
                output.starts_with(&format!("{version} "))
                    && output.contains(TAINT) == version.is_empty(),
                "{output}"
            );
            Ok(())
        },
    )
}

#[test]
fn rollouts_deliver_extensions_and_later_machines_fetch_theirs() -> anyhow::Result<()> {
    let mut cluster = cluster("netns-extensions", &ALL[1..])?;
    for worker in &ALL[1..] {
        cluster.edit_config(worker, "\nmachine:\n", "\nmachine:\n  extensions: [zfs]\n")?;
    }
    cluster.power_on(&ALL[..2])?;
    cluster.enrol(&ALL[..2])?;
    cluster.bootstrap("cp1", 180)?;
    until_node_runs(&mut cluster, "w1", "")?;
    let health = cluster
        .machinectl_output(&["health", "-n", "w1"], 60)?
        .stdout;
    ensure!(health.contains("extension-missing"), "{health}");
    cluster.machinectl(
        &[
            "extension",
            "push",
            &cluster.extension("zfs", "1", OLD)?,
            "-n",
            "cp1",
        ],
        60,
    )?;
    until_node_runs(&mut cluster, "w1", "1")?;

    // Only w1 reboots. The rollout would not finish if it waited for cp1 to reboot.
    let second = cluster.extension("zfs", "2", OLD)?;
    cluster.machinectl(&["rollout", "start", "--extension", &second], 60)?;
    cluster.complete_reboot("w1", 180)?;
    cluster.until_rollout("2 of 2 machines done; done", 240)?;
    until_node_runs(&mut cluster, "w1", "2")?;

    let release = cluster.release_with_level("1.1.0", NEW)?;
    let refused = cluster.machinectl_output(&["rollout", "start", &release], 60)?;
    ensure!(
        refused.code == 3
            && refused
                .stderr
                .contains("w1: this machine has no file of the extension zfs"),
        "{}",
        refused.stderr
    );
    cluster.extension("zfs", "3", NEW)?;
    cluster.machinectl(&["rollout", "start", &release], 60)?;
    cluster.complete_reboot("cp1", 180)?;
    cluster.complete_reboot("w1", 240)?;
    cluster.until_rollout("2 of 2 machines done; done", 240)?;
    until_node_runs(&mut cluster, "w1", "3")?;

    // w2 was installed with the old OS version, and gets the build for that version.
    cluster.power_on(&["w2"])?;
    cluster.enrol(&["w2"])?;
    until_node_runs(&mut cluster, "w2", "2")?;
    cluster.machinectl(&["reset", "-n", "w2", "--yes"], 300)?;
    cluster.wait_until_down_for_reboot("w2", 60)?;
    cluster.node("w2")?.wipe_disk()?;
    std::fs::create_dir_all(cluster.home().join("w2/disk/slots"))?;
    qemu_tests::put(&cluster.home().join("w2/disk/slots/running"), "1.1.0")?;
    cluster.set_extension_level(&["w2"], "1.1.0", NEW)?;
    cluster.power_on(&["w2"])?;
    cluster.enrol(&["w2"])?;
    until_node_runs(&mut cluster, "w2", "3")?;
    eprintln!("{}", cluster.machinectl(&["extension", "list"], 60)?);
    cluster.done();
    Ok(())
}

#[test]
fn apply_sends_the_extensions_of_the_cluster_file() -> anyhow::Result<()> {
    let mut cluster = cluster("netns-extensions-apply", &["w1"])?;
    cluster.edit_config("w1", "\nmachine:\n", "\nmachine:\n  extensions: [zfs]\n")?;
    let repository = cluster.repository_from_configs()?;
    cluster.power_on(&ALL[..2])?;
    let refused = repository.expect("apply --bootstrap --yes", 3, 120)?;
    ensure!(
        refused.contains("add the extension's file to extensionFiles"),
        "{refused}"
    );
    let first = cluster.extension("zfs", "1", OLD)?;
    repository.edit(
        "\nconfig:\n",
        &format!("\nextensionFiles: ['{first}']\nconfig:\n"),
    )?;
    repository.expect("apply --bootstrap --yes", 0, 600)?;
    cluster.fetch_kubeconfig("cp1")?;
    until_node_runs(&mut cluster, "w1", "1")?;
    repository.expect("diff --exit-code", 0, 60)?;

    repository.edit(&first, &cluster.extension("zfs", "2", OLD)?)?;
    let shown = repository.expect("diff", 0, 60)?;
    ensure!(
        shown.contains("send extension files: cp1, w1")
            && shown.contains("needs a reboot: machine.extensions"),
        "{shown}"
    );
    let output = repository.run_while("apply --yes --reboot", 600, |_| {
        cluster.complete_pending_reboots().map(|()| true)
    })?;
    ensure!(output.code == 0, "{}", output.stderr);
    until_node_runs(&mut cluster, "w1", "2")?;
    repository.expect("diff --exit-code", 0, 60)?;
    cluster.done();
    Ok(())
}
