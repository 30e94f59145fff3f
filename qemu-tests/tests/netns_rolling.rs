//! Tests rolling reboots of three control planes under load: etcd never loses quorum, and no client
//! request fails. Machines that are all asked to reboot at once must reboot one at a time. An API
//! server must stop before its local etcd member restarts.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load, Net};
use qemu_tests::{Deadline, Ran, run_quietly};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn reboots_in_turn_cost_no_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-rolling", DOUBLE, &ALL)?;
    for name in ALL {
        let at = cluster.at(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 120)?;
        let load = Load::begin(&cluster, 1200);
        // Retry, because a machine may reject the request while the previous machine is not back
        // yet.
        cluster.until(120, &format!("{name} to accept the reboot request"), |this, _| {
            let reboot = ["reboot", "-n", &at, "--drain-timeout", "20s"];
            this.machinectl(&reboot, 60).map(drop)
        })?;
        cluster.rebooted(name, 180)?;
        cluster.until_together(&ALL, 300)?;
        let (asked, failed) = load.end()?;
        eprintln!("{name} rebooted: {asked} requests, {failed} failed");
        ensure!(asked > 0, "no requests were sent");
        // No request may fail, because clients move off an API server before it stops, and the API
        // server stops before its etcd member.
        ensure!(
            failed == 0,
            "{failed} of {asked} requests failed while {name} rebooted"
        );
    }
    cluster.done();
    Ok(())
}

#[test]
fn told_all_at_once_they_go_one_at_a_time() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-at-once", DOUBLE, &ALL)?;
    let settled = |cluster: &Cluster| -> anyhow::Result<()> {
        for name in ALL {
            let at = cluster.at(name)?;
            let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
            cluster.machinectl(&settled, 180)?;
        }
        Ok(())
    };
    settled(&cluster)?;
    let mut left = ALL.to_vec();
    let mut waited = 0;
    while !left.is_empty() {
        let mut goes = Vec::new();
        // All machines reject the request until the previously rebooted machine is healthy.
        cluster.until(300, "a machine to accept the reboot request", |this, _| {
            let (yes, no): (Vec<_>, Vec<_>) = told(this, &left)?
                .into_iter()
                .partition(|(_, ran)| ran.code == 0);
            waited += no
                .iter()
                .filter(|(_, ran)| ran.stderr.contains("holds the maintenance lock"))
                .count();
            goes = yes.into_iter().map(|(name, _)| name).collect();
            let why = no
                .iter()
                .map(|(_, ran)| ran.stderr.trim())
                .collect::<Vec<_>>();
            ensure!(!goes.is_empty(), "{}", why.join("; "));
            Ok(())
        })?;
        let [name] = goes[..] else {
            anyhow::bail!("several machines accepted the reboot at once: {goes:?}");
        };
        eprintln!("{name} reboots first of {left:?}");
        cluster.rebooted(name, 180)?;
        left.retain(|other| *other != name);
    }
    ensure!(
        waited >= 2,
        "only {waited} requests were rejected because another machine held the maintenance lock"
    );
    cluster.until_together(&ALL, 300)?;
    // The last machine must release the maintenance lock. A machine that still holds it is not
    // settled.
    settled(&cluster)?;
    cluster.done();
    Ok(())
}

/// Sends a reboot request to all of these machines at the same time, and returns each result.
fn told<'a>(cluster: &Cluster, names: &[&'a str]) -> anyhow::Result<Vec<(&'a str, Ran)>> {
    let machinectl = std::env::var("MACHINECTL").context("MACHINECTL is not set")?;
    let contexts = cluster.home().join("contexts.yaml");
    let mut telling = Vec::new();
    for name in names {
        let (at, machinectl, contexts) = (cluster.at(name)?, machinectl.clone(), contexts.clone());
        let telling_one = std::thread::spawn(move || {
            let [nsenter, seat] = Net::seat();
            let order = ["reboot", "-n", &at, "--drain-timeout", "20s"];
            let words = [&[seat.as_str(), &machinectl], &order[..]].concat();
            let env = [("MACHINECTL_CONFIG", contexts.as_path())];
            let deadline = Deadline::new(60, "a response to the reboot request");
            run_quietly(Path::new(&nsenter), &words, &env, &deadline)
        });
        telling.push((*name, telling_one));
    }
    let ended = telling.into_iter().map(|(name, telling)| {
        let ran = telling.join().ok().context("the thread of a reboot request panicked")?;
        Ok((name, ran?))
    });
    ended.collect()
}

#[test]
fn an_api_server_ends_before_its_etcd_restarts() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-etcd-restart", DOUBLE, &ALL)?;
    let at = cluster.at("cp2")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 180)?;
    let argument = "\ncluster:\n  etcd: {extraArgs: {snapshot-count: '9999'}}\n";
    let config = cluster.change("cp2", "\ncluster:\n", argument)?;

    let load = Load::begin(&cluster, 1200);
    cluster.machinectl(&["apply-config", "-n", &at, "-f", &config], 60)?;
    cluster.machinectl(&settled, 400)?;
    cluster.until_together(&ALL, 300)?;
    load.none_was_lost()?;

    let done = cluster.machinectl(&["events", "-n", &at, "--kind", "action"], 60)?;
    let when = |what| done.rfind(what).with_context(|| format!("{what}: {done}"));
    let steps = [
        when("remove /etc/kubernetes/manifests/kube-apiserver.yaml")?,
        when("write /etc/kubernetes/manifests/etcd.yaml")?,
        when("write /etc/kubernetes/manifests/kube-apiserver.yaml")?,
    ];
    ensure!(steps.is_sorted(), "{done}");
    cluster.done();
    Ok(())
}
