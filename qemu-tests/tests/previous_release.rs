//! Tests the upgrade from the previous release's real image to the current release, and the rollback.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Image, LocalCluster, TestDir, apply, binary, kubectl, other_machinectl, release,
    until_kubectl_prints,
};

/// The versions that the recipe gives to the two builds.
const PREVIOUS: &str = "0.0.1";
const CURRENT: &str = "0.0.2";

/// A database on the worker, with a volume below `/var` and a password from a Secret.
const DATABASE: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: set-before-the-upgrade}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w1}
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never, command: [/pause],
        envFrom: [{secretRef: {name: db}}],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]}]
      volumes:
        - {name: usr, hostPath: {path: /usr}}
        - {name: data, hostPath: {path: /var/lib/volumes/db, type: DirectoryOrCreate}}
"#;

/// Commands that both builds of machinectl must be able to run against both agents.
const COMMANDS: [&str; 9] = [
    "status --wait --timeout 10h",
    "health",
    "plan -n cp1,w1",
    "events -n cp1",
    "services -n w1",
    "logs kubelet.service -n w1",
    "config get -n w1",
    "config history -n cp1",
    "etcd members",
];

#[test]
fn cluster_on_the_previous_release_is_upgraded_and_rolled_back_without_loss() -> anyhow::Result<()>
{
    let (image, test_dir) = (Image::from_env()?, TestDir::new("previous-release")?);
    let home = test_dir.path();
    let old_client = binary("PREVIOUS_MACHINECTL", "previous release's machinectl")?;
    let new_client = binary("MACHINECTL", "machinectl")?;
    let run = |client: &Path, args: &[&str]| other_machinectl(client, home, args, 3600);
    let cluster = LocalCluster::new(home, "previous")?;
    let image = format!("--image={}", image.folder().display());
    let create = ["cluster", "create", "previous", "--firmware", "--workers=1"];
    run(&old_client, &[&create[..], &[&image]].concat())?;
    let kubeconfig = cluster.kubeconfig();
    apply(home, &kubeconfig, "database.yaml", DATABASE)?;

    let identities = || {
        let uids = "-ojsonpath={.items[*].metadata.uid}";
        kubectl(
            &kubeconfig,
            &["get", "nodes,statefulsets,secrets", uids],
            120,
        )
    };
    let before = identities()?;
    // A failed command does not end the test, so that one run of an hour finds all such failures.
    let mut failures = Vec::new();
    let mut records = String::new();
    let mut check = |version: &str| {
        for client in [&old_client, &new_client] {
            failures.extend(failed_commands(client, &cluster, version));
        }
        append_record(&kubeconfig, &mut records, version)?;
        ensure!(identities()? == before, "an object was lost or recreated");
        anyhow::Ok(())
    };
    check(PREVIOUS)?;

    let current = release(CURRENT)?;
    run(&old_client, &["rollout", "start", &current, "--wait"])?;
    check(CURRENT)?;

    run(&new_client, &["rollback", "-n", "w1"])?;
    run(&old_client, &["rollback", "-n", "cp1"])?;
    check(PREVIOUS)?;

    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    drop(cluster);
    test_dir.done();
    Ok(())
}

/// Runs a client against machines that must be on `version`, and describes each failure.
fn failed_commands(client: &Path, cluster: &LocalCluster<'_>, version: &str) -> Vec<String> {
    let run = |args: &[&str]| other_machinectl(client, cluster.home, args, 900);
    let mut results = Vec::new();
    for command in COMMANDS {
        results.push(run(&command.split(' ').collect::<Vec<_>>()).map(drop));
    }
    for name in ["cp1", "w1"] {
        let config = cluster.kubeconfig().with_file_name(format!("{name}.yaml"));
        let config = config.display().to_string();
        results.push(run(&["apply-config", "-n", name, "-f", &config]).map(drop));
    }
    let fetched = cluster
        .home
        .join("fetched-kubeconfig")
        .display()
        .to_string();
    results.push(run(&["kubeconfig", "-n", "cp1", "-o", &fetched]).map(drop));
    results.push(run(&["status", "-o", "json"]).and_then(|status| {
        let running = format!("\"running\": \"{version}\"");
        ensure!(status.matches(&running).count() == 2, "{status}");
        Ok(())
    }));
    let errors = results.into_iter().filter_map(Result::err);
    errors
        .map(|error| format!("on version {version}: {error:#}"))
        .collect()
}

/// Checks that the database's volume has all earlier records, and adds one with the password.
fn append_record(kubeconfig: &Path, records: &mut String, version: &str) -> anyhow::Result<()> {
    let exec = |script| ["exec", "db-0", "--", "/usr/bin/sh", "-c", script];
    until_kubectl_prints(kubeconfig, &exec("echo running"), "running", 900)?;
    let script = format!("echo {version} $password >>/data/records; /usr/bin/cat /data/records");
    let found = kubectl(kubeconfig, &exec(&script), 120).context("write to the volume")?;
    records.push_str(&format!("{version} set-before-the-upgrade\n"));
    ensure!(found == *records, "the volume has {found:?}");
    Ok(())
}
