//! Simulates sixteen months of an unattended cluster. The clock passes the expiry of all initial
//! leaf certificates, and etcd is backed up each month. No client request may fail.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load};
use serde_json::Value;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// Long enough for every leaf certificate, which is valid for a year, to need renewal.
const MONTHS: i64 = 16;
const BACKUPS_KEPT: usize = 3;

#[test]
fn unattended_cluster_renews_certificates_and_backs_up_for_16_months() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("container-year", &ALL)?;
    cluster.enable_clock_shifting()?;
    let backup = format!("  etcd: {{backup: {{interval: 30d, keep: {BACKUPS_KEPT}}}}}\n");
    cluster.add_to_configs("cluster", &backup)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&ALL, 180)?;

    let mut backups = vec![wait_for_new_backup(&mut cluster, None)?];
    let load = Load::start(&cluster, 7200);
    for month in 1..=MONTHS {
        // Users have to renew their own client certificates.
        if month % 10 == 0 {
            renew_client_certificates(&cluster)?;
        }
        cluster.advance_days(30)?;
        let last = backups.last().cloned();
        backups.push(wait_for_new_backup(&mut cluster, last)?);
        wait_until_healthy(&mut cluster)?;
    }
    let (sent, failed) = load.finish()?;
    eprintln!("{sent} requests, {failed} failed");
    ensure!(sent > 0, "no requests were sent");
    ensure!(failed == 0, "{failed} of {sent} requests failed");
    cluster.done();
    Ok(())
}

/// Issues new client certificates for machinectl and kubectl.
fn renew_client_certificates(cluster: &Cluster) -> anyhow::Result<()> {
    let secrets = cluster.home().join("demo/secrets.yaml");
    let secrets = secrets.display().to_string();
    cluster.machinectl(&["context", "add", "demo", "--secrets", &secrets], 60)?;
    cluster.fetch_kubeconfig("cp1")
}

/// Waits for an etcd backup that is newer than `last`, and returns its name.
fn wait_for_new_backup(cluster: &mut Cluster, last: Option<String>) -> anyhow::Result<String> {
    let all = all_nodes_argument(cluster)?;
    let mut newest = String::new();
    cluster.until(300, "a new etcd backup", |this, deadline| {
        let result =
            this.machinectl_quietly(&["etcd", "backups", "-n", &all, "-o", "json"], deadline)?;
        let listed: Value = serde_json::from_str(&result.stdout).context(result.stderr)?;
        let backups = listed["backups"]
            .as_array()
            .context("the output has no backup list")?;
        let mut names: Vec<_> = backups.iter().filter_map(|b| b["name"].as_str()).collect();
        names.sort_unstable();
        newest = names.last().context("there is no backup")?.to_string();
        ensure!(
            Some(&newest) > last.as_ref(),
            "the newest backup is still {newest}"
        );
        ensure!(
            names.len() <= BACKUPS_KEPT * ALL.len(),
            "old backups are not deleted"
        );
        Ok(())
    })?;
    Ok(newest)
}

/// Waits until `machinectl health` reports no problems and no pending work on any machine.
fn wait_until_healthy(cluster: &mut Cluster) -> anyhow::Result<()> {
    let all = all_nodes_argument(cluster)?;
    cluster.until_joined(&ALL, 300)?;
    cluster.until(300, "all machines to be healthy", |this, deadline| {
        let result = this.machinectl_quietly(&["health", "-n", &all], deadline)?;
        ensure!(result.code == 0, "{}{}", result.stdout, result.stderr);
        Ok(())
    })
}

fn all_nodes_argument(cluster: &Cluster) -> anyhow::Result<String> {
    let all = ALL.map(|name| cluster.node_argument(name)).into_iter();
    Ok(all.collect::<Result<Vec<_>, _>>()?.join(","))
}
