//! Tests rolling reboots of three control planes under load: etcd never loses quorum, and no client
//! request fails. Machines that are all asked to reboot at once must reboot one at a time. An API
//! server must stop before its local etcd member restarts.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load, Net};
use qemu_tests::{CommandOutput, Deadline, run_quietly};

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn control_plane_reboots_in_turn_lose_no_api_requests() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-rolling", &ALL)?;
    for name in ALL {
        let at = cluster.node_argument(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 120)?;
        let load = Load::start(&cluster, 1200);
        // Retry, because a machine may reject the request while the previous machine is not back
        // yet.
        cluster.until(
            120,
            &format!("{name} to accept the reboot request"),
            |this, _| {
                let reboot = ["reboot", "-n", &at, "--drain-timeout", "20s"];
                this.machinectl(&reboot, 60).map(drop)
            },
        )?;
        cluster.complete_reboot(name, 180)?;
        cluster.until_joined(&ALL, 300)?;
        let (sent, failed) = load.finish()?;
        eprintln!("{name} rebooted: {sent} requests, {failed} failed");
        ensure!(sent > 0, "no requests were sent");
        // No request may fail, because clients move off an API server before it stops, and the API
        // server stops before its etcd member.
        ensure!(
            failed == 0,
            "{failed} of {sent} requests failed while {name} rebooted"
        );
    }
    cluster.done();
    Ok(())
}

#[test]
fn concurrent_reboot_requests_reboot_one_control_plane_at_a_time() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-at-once", &ALL)?;
    cluster.until_settled(&ALL)?;
    let mut remaining = ALL.to_vec();
    let mut lock_rejections = 0;
    while !remaining.is_empty() {
        let mut rebooting = Vec::new();
        // All machines reject the request until the previously rebooted machine is healthy.
        cluster.until(300, "a machine to accept the reboot request", |this, _| {
            let (accepted, rejected): (Vec<_>, Vec<_>) =
                request_reboots_concurrently(this, &remaining)?
                    .into_iter()
                    .partition(|(_, result)| result.code == 0);
            lock_rejections += rejected
                .iter()
                .filter(|(_, result)| result.stderr.contains("holds the maintenance lock"))
                .count();
            rebooting = accepted.into_iter().map(|(name, _)| name).collect();
            let reasons = rejected
                .iter()
                .map(|(_, result)| result.stderr.trim())
                .collect::<Vec<_>>();
            ensure!(!rebooting.is_empty(), "{}", reasons.join("; "));
            Ok(())
        })?;
        let [name] = rebooting[..] else {
            anyhow::bail!("several machines accepted the reboot at once: {rebooting:?}");
        };
        eprintln!("{name} reboots first of {remaining:?}");
        cluster.complete_reboot(name, 180)?;
        remaining.retain(|other| *other != name);
    }
    ensure!(
        lock_rejections >= 2,
        "only {lock_rejections} requests were rejected because another machine held the maintenance lock"
    );
    cluster.until_joined(&ALL, 300)?;
    // The last machine must release the maintenance lock. A machine that still holds it is not
    // settled.
    cluster.until_settled(&ALL)?;
    cluster.done();
    Ok(())
}

/// Sends a reboot request to all of these machines at the same time, and returns each result.
fn request_reboots_concurrently<'a>(
    cluster: &Cluster,
    names: &[&'a str],
) -> anyhow::Result<Vec<(&'a str, CommandOutput)>> {
    let machinectl = std::env::var("MACHINECTL").context("MACHINECTL is not set")?;
    let contexts = cluster.home().join("contexts.yaml");
    let mut requests = Vec::new();
    for name in names {
        let (at, machinectl, contexts) = (
            cluster.node_argument(name)?,
            machinectl.clone(),
            contexts.clone(),
        );
        let request = std::thread::spawn(move || {
            let [nsenter, seat] = Net::operator_prefix();
            let reboot = ["reboot", "-n", &at, "--drain-timeout", "20s"];
            let args = [&[seat.as_str(), &machinectl], &reboot[..]].concat();
            let env = [("MACHINECTL_CONFIG", contexts.as_path())];
            let deadline = Deadline::new(60, "a response to the reboot request");
            run_quietly(Path::new(&nsenter), &args, &env, &deadline)
        });
        requests.push((*name, request));
    }
    let results = requests.into_iter().map(|(name, requests)| {
        let result = requests
            .join()
            .ok()
            .context("the thread of a reboot request panicked")?;
        Ok((name, result?))
    });
    results.collect()
}

#[test]
fn an_api_server_ends_before_its_etcd_restarts() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-etcd-restart", &ALL)?;
    let at = cluster.node_argument("cp2")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 180)?;
    let argument = "\ncluster:\n  etcd: {extraArgs: {snapshot-count: '9999'}}\n";
    let config = cluster.edit_config("cp2", "\ncluster:\n", argument)?;

    let load = Load::start(&cluster, 1200);
    cluster.machinectl(&["apply-config", "-n", &at, "-f", &config], 60)?;
    cluster.machinectl(&settled, 400)?;
    cluster.until_joined(&ALL, 300)?;
    load.ensure_no_failures()?;

    let events = cluster.machinectl(&["events", "-n", &at], 60)?;
    let position = |text| {
        events
            .rfind(text)
            .with_context(|| format!("{text}: {events}"))
    };
    let steps = [
        position("remove /etc/kubernetes/manifests/kube-apiserver.yaml")?,
        position("waiting for the local API server to stop")?,
        position("write /etc/kubernetes/manifests/etcd.yaml")?,
        position("write /etc/kubernetes/manifests/kube-apiserver.yaml")?,
    ];
    ensure!(steps.is_sorted(), "{events}");
    cluster.done();
    Ok(())
}
