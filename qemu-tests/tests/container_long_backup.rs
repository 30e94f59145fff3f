//! Tests scheduled etcd backups on three control planes. Only one machine takes each backup, and
//! another takes over if that machine is down. All other machines then lose their disks, and the
//! cluster is recovered from the latest backup, selected by name.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;
use serde_json::Value;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn scheduled_etcd_backup_restores_a_cluster_that_lost_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("container-backup", &ALL)?;
    cluster.add_to_configs("cluster", "  etcd: {backup: {interval: 15m, keep: 3}}\n")?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&ALL, 180)?;

    let all = ALL.map(|name| cluster.node_argument(name)).into_iter();
    let all = all.collect::<Result<Vec<_>, _>>()?.join(",");
    let mut first = Value::Null;
    cluster.until(300, "a scheduled etcd backup", |this, deadline| {
        let result =
            this.machinectl_quietly(&["etcd", "backups", "-n", &all, "-o", "json"], deadline)?;
        let listed: Value = serde_json::from_str(&result.stdout).context(result.stderr)?;
        let backups = listed["backups"]
            .as_array()
            .context("the output has no backup list")?;
        ensure!(
            backups.len() == 1,
            "expected one backup, found {}",
            backups.len()
        );
        first = backups[0].clone();
        Ok(())
    })?;
    let text = |key: &str| {
        first[key]
            .as_str()
            .map(str::to_owned)
            .context(key.to_owned())
    };
    let (name, holder) = (text("name")?, text("machine")?);
    let health = cluster.machinectl_output(&["health", "-n", &all], 60)?;
    ensure!(
        !health.stdout.contains("backup-failed"),
        "{}",
        health.stdout
    );

    // An object created after the backup is lost in the recovery.
    cluster.until(
        60,
        "a namespace to be created after the backup",
        |this, deadline| {
            let result = this.kubectl(&["create", "namespace", "later"], deadline)?;
            ensure!(
                result.code == 0 || result.stderr.contains("exists"),
                "{}",
                result.stderr
            );
            Ok(())
        },
    )?;
    let others: Vec<_> = ALL
        .into_iter()
        .filter(|machine| *machine != holder)
        .collect();
    for lost in &others {
        cluster.cut_power(lost)?;
        cluster.node(lost)?.wipe_disk()?;
    }
    let at = cluster.node_argument(&holder)?;
    cluster.until(180, "the recovery request to be accepted", |this, _| {
        let recover = ["etcd", "recover", "--from", &name, "-n", &at];
        this.machinectl(&recover, 60).map(drop)
    })?;
    cluster.until_voters(&[&holder], 300)?;
    cluster.power_on(&others)?;
    cluster.enrol(&others)?;
    cluster.until_joined(&ALL, 300)?;
    cluster.until(
        60,
        "the cluster to have the backup's data",
        |this, deadline| {
            let result = this.kubectl(&["get", "namespaces", "-o", "name"], deadline)?;
            let namespaces = result.stdout;
            ensure!(
                namespaces.contains("kube-system"),
                "{namespaces}{}",
                result.stderr
            );
            ensure!(!namespaces.contains("later"), "{namespaces}");
            Ok(())
        },
    )?;
    cluster.done();
    Ok(())
}

/// Restores a snapshot from before an encryption key rotation. The missing key must be reported
/// before the restore, and again afterwards if the operator overrides the check.
#[test]
fn restoring_a_snapshot_from_before_a_key_rotation_needs_the_old_key() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-copy-key", &["cp1"])?;
    let at = cluster.node_argument("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 300)?;
    let kubectl = |cluster: &Cluster, args: &[&str]| {
        let result = cluster.kubectl(args, &Deadline::new(60, "a response from the API server"))?;
        ensure!(
            result.code == 0,
            "kubectl {}: {}",
            args.join(" "),
            result.stderr
        );
        Ok(result.stdout)
    };
    let create = [
        "create",
        "secret",
        "generic",
        "before",
        "--from-literal=a=b",
    ];
    kubectl(&cluster, &create)?;
    let path = |name: &str| cluster.home().join(name).display().to_string();
    let (snapshot, folder, config) = (path("etcd.db"), path("demo"), path("demo/cp1.yaml"));
    let (old, all) = (path("demo/secrets.yaml.old1"), path("all.json"));
    cluster.machinectl(&["etcd", "snapshot", &snapshot, "-n", &at], 60)?;

    let rotate = ["rotate", "encryption-key", &folder];
    let apply = ["apply-config", "-n", &at, "-f", &config];
    for extra_args in [&[][..], &[], &["--rewritten"]] {
        cluster.machinectl(&[&rotate[..], extra_args].concat(), 30)?;
        cluster.machinectl(&apply, 60)?;
        cluster.machinectl(&settled, 300)?;
        let secrets = kubectl(&cluster, &["get", "secrets", "-A", "-o", "json"])?;
        qemu_tests::put(Path::new(&all), &secrets)?;
        kubectl(&cluster, &["replace", "-f", &all])?;
    }

    let recover = ["etcd", "recover", "--from", &snapshot, "--force", "-n", &at];
    let refused = cluster.machinectl_output(&recover, 60)?;
    let suggests_old_key = refused.code != 0 && refused.stderr.contains("--read-with");
    ensure!(suggests_old_key, "{}{}", refused.stdout, refused.stderr);
    cluster.machinectl(&[&recover[..], &["--without-key"]].concat(), 60)?;
    cluster.until(
        600,
        "machinectl health to report secrets-locked",
        |this, deadline| {
            let health = this
                .machinectl_quietly(&["health", "-n", &at], deadline)?
                .stdout;
            ensure!(health.contains("secrets-locked"), "{health}");
            Ok(())
        },
    )?;
    cluster.machinectl(&[&rotate[..], &["--read-with", &old]].concat(), 30)?;
    cluster.machinectl(&apply, 60)?;
    cluster.until(
        600,
        "the snapshot's Secrets to be readable",
        |this, deadline| {
            let result = this.kubectl(&["get", "secret", "before"], deadline)?;
            ensure!(result.code == 0, "{}", result.stderr);
            let health = this
                .machinectl_quietly(&["health", "-n", &at], deadline)?
                .stdout;
            ensure!(!health.contains("secrets-locked"), "{health}");
            Ok(())
        },
    )?;
    cluster.done();
    Ok(())
}
