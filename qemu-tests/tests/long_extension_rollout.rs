//! Tests how extensions reach the machines of a cluster: from `apply`, in rollouts, and from a control
//! plane. The machines are VMs, because a container machine cannot merge an extension.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, LocalCluster, TestDir, UPGRADE_TIMEOUT, built_file, machinectl_fails, put, until,
};
use serde_json::{Value, json};

const TAINT: &str = "machined/extension-missing";

fn built(path: &str) -> anyhow::Result<String> {
    built_file("MACHINED_EXTENSIONS", path)
}

#[test]
fn apply_and_rollouts_deliver_extensions_and_a_reset_worker_fetches_its_own() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("extension-rollout")?;
    let cluster = LocalCluster::new(test_dir.path(), "extended")?;
    cluster.create_upgradable(&Image::from_env()?, 1, 1, &[])?;
    let (first, second) = (
        built("current/marker.extension")?,
        built("newer/marker.extension")?,
    );
    apply_sends_the_files_of_the_cluster_file(&cluster, &first, &second)?;

    let reboots = cluster.count_reboots("cp1")?;
    cluster.machinectl(&["rollout", "start", "--extension", &first, "--wait"])?;
    until_worker_runs(&cluster, "1")?;
    ensure!(
        cluster.count_reboots("cp1")? == reboots,
        "cp1 rebooted for an extension that it does not use"
    );

    let alone = ["rollout", "start", &built("alone/0.0.1.release")?];
    let expected = "w1: this machine has no file of the extension marker";
    expect_refusal(&cluster, &alone, expected)?;
    cluster.machinectl(&["rollout", "start", &built("next/0.0.1.release")?, "--wait"])?;
    until_worker_runs(&cluster, "1")?;

    reset_worker_fetches_the_extension(&cluster)?;
    drop(cluster);
    test_dir.done();
    Ok(())
}

fn apply_sends_the_files_of_the_cluster_file(
    cluster: &LocalCluster<'_>,
    first: &str,
    second: &str,
) -> anyhow::Result<()> {
    let path = cluster.file();
    let (apply, diff) = (
        ["apply", "--yes", "--reboot", "--timeout=10h", "-f", &path],
        ["diff", "-f", &path],
    );
    let mut file: Value = serde_saphyr::from_str(&std::fs::read_to_string(&path)?)?;
    file["machines"]["w1"]["config"]["machine"]["extensions"] = json!(["marker"]);
    put(Path::new(&path), &file.to_string())?;
    let expected = "add the extension's file to extensionFiles";
    expect_refusal(cluster, &apply, expected)?;

    for (extension, version) in [(first, "1"), (second, "2")] {
        file["extensionFiles"] = json!([extension]);
        put(Path::new(&path), &file.to_string())?;
        let shown = cluster.machinectl(&diff)?;
        ensure!(shown.contains("send extension files: cp1, w1"), "{shown}");
        let needs_reboot = shown.contains("needs a reboot: machine.extensions");
        ensure!(needs_reboot || version == "1", "{shown}");
        cluster.machinectl(&apply)?;
        until_worker_runs(cluster, version)?;
        cluster.machinectl(&[&diff[..], &["--exit-code"]].concat())?;
    }
    Ok(())
}

/// The worker gets its config without the extension's file.
fn reset_worker_fetches_the_extension(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    let config = cluster.home.join("w1.yaml");
    let rendered = cluster.machinectl(&["render", &cluster.file(), "--machine-config", "w1"])?;
    put(&config, &rendered)?;
    cluster.machinectl(&["reset", "-n", "w1", "--yes"])?;
    let config = format!("--file={}", config.display());
    let secrets = format!("--secrets={}/secrets.yaml", cluster.folder().display());
    until(UPGRADE_TIMEOUT, "w1 to accept its config", || {
        let enrol = ["apply-config", "-n", "w1", &config, &secrets];
        cluster.machinectl(&enrol).map(|_| true)
    })?;
    until_worker_runs(cluster, "1")
}

fn expect_refusal(cluster: &LocalCluster<'_>, args: &[&str], expected: &str) -> anyhow::Result<()> {
    let refused = machinectl_fails(cluster.home, args, UPGRADE_TIMEOUT)?;
    let printed = refused.stdout + &refused.stderr;
    ensure!(refused.code == 3 && printed.contains(expected), "{printed}");
    Ok(())
}

/// Waits until the worker's Node has the label of this version, and lacks the taint.
fn until_worker_runs(cluster: &LocalCluster<'_>, version: &str) -> anyhow::Result<()> {
    let fields = r"-ojsonpath={.metadata.labels.extensions\.machined/marker} {.spec.taints[*].key}";
    until(900, &format!("w1 to run version {version}"), || {
        let found = cluster.kubectl("cp1", &["get", "node", "w1", fields])?;
        ensure!(found.starts_with(&format!("{version} ")), "{found}");
        Ok(!found.contains(TAINT))
    })
}
