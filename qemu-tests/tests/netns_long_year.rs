//! Simulates sixteen months of an unattended cluster. The clock passes the expiry of all initial
//! leaf certificates, and etcd is backed up each month. No client request may fail.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load};
use serde_json::Value;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// Long enough for every leaf certificate, which is valid for a year, to need renewal.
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
        // Users have to renew their own client certificates.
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
    ensure!(asked > 0, "no requests were sent");
    ensure!(failed == 0, "{failed} of {asked} requests failed");
    cluster.done();
    Ok(())
}

/// Issues new client certificates for machinectl and kubectl.
fn renew(cluster: &Cluster) -> anyhow::Result<()> {
    let secrets = cluster.home().join("demo/secrets.yaml");
    let secrets = secrets.display().to_string();
    cluster.machinectl(&["context", "add", "demo", "--secrets", &secrets], 60)?;
    cluster.take_kubeconfig("cp1")
}

/// Waits for an etcd backup that is newer than `last`, and returns its name.
fn copied(cluster: &mut Cluster, last: Option<String>) -> anyhow::Result<String> {
    let all = everybody(cluster)?;
    let mut newest = String::new();
    cluster.until(300, "a new etcd backup", |this, deadline| {
        let ran = this.ask(&["etcd", "backups", "-n", &all, "-o", "json"], deadline)?;
        let listed: Value = serde_json::from_str(&ran.stdout).context(ran.stderr)?;
        let backups = listed["backups"].as_array().context("the output has no backup list")?;
        let mut names: Vec<_> = backups.iter().filter_map(|b| b["name"].as_str()).collect();
        names.sort_unstable();
        newest = names.last().context("there is no backup")?.to_string();
        ensure!(Some(&newest) > last.as_ref(), "the newest backup is still {newest}");
        ensure!(names.len() <= KEPT * ALL.len(), "old backups are not deleted");
        Ok(())
    })?;
    Ok(newest)
}

/// Waits until `machinectl health` reports no problems and no pending work on any machine.
fn well(cluster: &mut Cluster) -> anyhow::Result<()> {
    let all = everybody(cluster)?;
    cluster.until_together(&ALL, 300)?;
    cluster.until(300, "all machines to be healthy", |this, deadline| {
        let ran = this.ask(&["health", "-n", &all], deadline)?;
        ensure!(ran.code == 0, "{}{}", ran.stdout, ran.stderr);
        Ok(())
    })
}

fn everybody(cluster: &Cluster) -> anyhow::Result<String> {
    let all = ALL.map(|name| cluster.at(name)).into_iter();
    Ok(all.collect::<Result<Vec<_>, _>>()?.join(","))
}
