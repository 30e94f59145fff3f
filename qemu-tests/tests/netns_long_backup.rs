//! Three machines copy etcd's data by themselves, one of them at a time, and another one where that is away. Then all but
//! one lose their disks: the last copy brings the cluster back, by its name.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;
use serde_json::Value;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn a_copy_that_nobody_asked_for_brings_a_lost_cluster_back() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("netns-backup", DOUBLE, &ALL)?;
    cluster.say("cluster", "  etcd: {backup: {interval: 15m, keep: 3}}\n")?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_together(&ALL, 180)?;

    let all = ALL.map(|name| cluster.at(name)).into_iter();
    let all = all.collect::<Result<Vec<_>, _>>()?.join(",");
    let mut first = Value::Null;
    cluster.until(300, "a copy that is taken by itself", |this, deadline| {
        let ran = this.ask(&["etcd", "backups", "-n", &all, "-o", "json"], deadline)?;
        let listed: Value = serde_json::from_str(&ran.stdout).context(ran.stderr)?;
        let backups = listed["backups"].as_array().context("no list")?;
        ensure!(backups.len() == 1, "there are {}", backups.len());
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
    let health = cluster.machinectl_ends(&["health", "-n", &all], 60)?;
    ensure!(
        !health.stdout.contains("backup-failed"),
        "{}",
        health.stdout
    );

    // What comes after the copy is lost with the cluster.
    cluster.until(60, "a later object", |this, deadline| {
        let ran = this.kubectl(&["create", "namespace", "later"], deadline)?;
        ensure!(
            ran.code == 0 || ran.stderr.contains("exists"),
            "{}",
            ran.stderr
        );
        Ok(())
    })?;
    let others: Vec<_> = ALL.into_iter().filter(|one| *one != holder).collect();
    for lost in &others {
        cluster.cut_power(lost)?;
        cluster.node(lost)?.wipe_disk()?;
    }
    let at = cluster.at(&holder)?;
    cluster.until(180, "the recovery to be taken", |this, _| {
        let recover = ["etcd", "recover", "--from", &name, "-n", &at];
        this.machinectl(&recover, 60).map(drop)
    })?;
    cluster.until_voters(&[&holder], 300)?;
    cluster.power_on(&others)?;
    cluster.enrol(&others)?;
    cluster.until_together(&ALL, 300)?;
    cluster.until(60, "the cluster of the copy", |this, deadline| {
        let ran = this.kubectl(&["get", "namespaces", "-o", "name"], deadline)?;
        let namespaces = ran.stdout;
        ensure!(
            namespaces.contains("kube-system"),
            "{namespaces}{}",
            ran.stderr
        );
        ensure!(!namespaces.contains("later"), "{namespaces}");
        Ok(())
    })?;
    cluster.done();
    Ok(())
}

/// A mistake is undone with a copy from before another key: which one it wants is said before, and where nobody listens, after.
#[test]
fn a_copy_from_before_another_key_asks_for_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-copy-key", DOUBLE, &["cp1"])?;
    let at = cluster.at("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 300)?;
    let kubectl = |cluster: &Cluster, words: &[&str]| {
        let ran = cluster.kubectl(words, &Deadline::new(60, "an answer of the API"))?;
        ensure!(ran.code == 0, "kubectl {}: {}", words.join(" "), ran.stderr);
        Ok(ran.stdout)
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
    let (copy, folder, config) = (path("etcd.db"), path("demo"), path("demo/cp1.yaml"));
    let (old, all) = (path("demo/secrets.yaml.old1"), path("all.json"));
    cluster.machinectl(&["etcd", "snapshot", &copy, "-n", &at], 60)?;

    let rotate = ["rotate", "encryption-key", &folder];
    let apply = ["apply-config", "-n", &at, "-f", &config];
    for more in [&[][..], &[], &["--rewritten"]] {
        cluster.machinectl(&[&rotate[..], more].concat(), 30)?;
        cluster.machinectl(&apply, 60)?;
        cluster.machinectl(&settled, 300)?;
        let secrets = kubectl(&cluster, &["get", "secrets", "-A", "-o", "json"])?;
        qemu_tests::put(Path::new(&all), &secrets)?;
        kubectl(&cluster, &["replace", "-f", &all])?;
    }

    let recover = ["etcd", "recover", "--from", &copy, "--force", "-n", &at];
    let refused = cluster.machinectl_ends(&recover, 60)?;
    let told = refused.code != 0 && refused.stderr.contains("--read-with");
    ensure!(told, "{}{}", refused.stdout, refused.stderr);
    cluster.machinectl(&[&recover[..], &["--without-key"]].concat(), 60)?;
    cluster.until(600, "the cause to be named", |this, deadline| {
        let health = this.ask(&["health", "-n", &at], deadline)?.stdout;
        ensure!(health.contains("secrets-locked"), "{health}");
        Ok(())
    })?;
    cluster.machinectl(&[&rotate[..], &["--read-with", &old]].concat(), 30)?;
    cluster.machinectl(&apply, 60)?;
    cluster.until(600, "the Secrets of the copy", |this, deadline| {
        let ran = this.kubectl(&["get", "secret", "before"], deadline)?;
        ensure!(ran.code == 0, "{}", ran.stderr);
        let health = this.ask(&["health", "-n", &at], deadline)?.stdout;
        ensure!(!health.contains("secrets-locked"), "{health}");
        Ok(())
    })?;
    cluster.done();
    Ok(())
}
