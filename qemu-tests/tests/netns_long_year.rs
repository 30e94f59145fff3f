//! A cluster that nobody looks after for sixteen months: its clock passes the ends of all certificates that it began with, and
//! it copies etcd's data each month. No client is refused anything meanwhile.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load};
use serde_json::Value;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// A leaf lives for a year, and is renewed before.
const MONTHS: i64 = 16;
const KEPT: usize = 3;

#[test]
fn a_cluster_that_nobody_looks_after_outlives_its_certificates() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("netns-year", DOUBLE, &ALL)?;
    cluster.keeps_time();
    let backup = format!("  etcd: {{backup: {{interval: 30d, keep: {KEPT}}}}}\n");
    cluster.say("cluster", &backup)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_together(&ALL, 180)?;

    let mut copies = vec![copied(&mut cluster, None)?];
    let load = Load::begin(&cluster, 7200);
    for month in 1..=MONTHS {
        // People's own are theirs to renew.
        if month % 10 == 0 {
            renew(&cluster)?;
        }
        cluster.leap(30)?;
        let last = copies.last().cloned();
        copies.push(copied(&mut cluster, last)?);
        well(&mut cluster)?;
    }
    let (asked, failed) = load.end()?;
    eprintln!("{asked} requests, {failed} failed");
    ensure!(asked > 0, "no load");
    ensure!(failed == 0, "{failed} of {asked} requests failed");
    cluster.done();
    Ok(())
}

/// A new certificate for machinectl, and one for kubectl.
fn renew(cluster: &Cluster) -> anyhow::Result<()> {
    let secrets = cluster.home().join("demo/secrets.yaml");
    let secrets = secrets.display().to_string();
    cluster.machinectl(&["context", "add", "demo", "--secrets", &secrets], 60)?;
    cluster.take_kubeconfig("cp1")
}

/// Waits for a copy that is newer than this one.
fn copied(cluster: &mut Cluster, last: Option<String>) -> anyhow::Result<String> {
    let all = everybody(cluster)?;
    let mut newest = String::new();
    cluster.until(300, "a copy of etcd's data", |this, deadline| {
        let ran = this.ask(&["etcd", "backups", "-n", &all, "-o", "json"], deadline)?;
        let listed: Value = serde_json::from_str(&ran.stdout).context(ran.stderr)?;
        let backups = listed["backups"].as_array().context("no list")?;
        let mut names: Vec<_> = backups.iter().filter_map(|b| b["name"].as_str()).collect();
        names.sort_unstable();
        newest = names.last().context("there is none")?.to_string();
        ensure!(Some(&newest) > last.as_ref(), "the newest is {newest}");
        ensure!(names.len() <= KEPT * ALL.len(), "they are never removed");
        Ok(())
    })?;
    Ok(newest)
}

/// Waits until nothing is wrong and nothing is left to do, on any machine.
fn well(cluster: &mut Cluster) -> anyhow::Result<()> {
    let all = everybody(cluster)?;
    cluster.until_together(&ALL, 300)?;
    cluster.until(300, "all to be well", |this, deadline| {
        let ran = this.ask(&["health", "-n", &all], deadline)?;
        ensure!(ran.code == 0, "{}{}", ran.stdout, ran.stderr);
        Ok(())
    })
}

fn everybody(cluster: &Cluster) -> anyhow::Result<String> {
    let all = ALL.map(|name| cluster.at(name)).into_iter();
    Ok(all.collect::<Result<Vec<_>, _>>()?.join(","))
}
