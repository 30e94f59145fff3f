//! Tests virtual IP failover. Whatever happens to the machine that holds the address, clients see
//! only a brief outage, and a machine whose API server is not ready never holds it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net, VIRTUAL_IP};

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn virtual_ip_fails_over_to_a_machine_with_a_ready_api_server() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("container-endpoint", &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    until_ready(&mut cluster)?;
    // The first machine starts as the etcd leader, because it is the only member.
    wait_for_separate_etcd_leader(&mut cluster)?;
    let holder = wait_for_holder(&mut cluster)?;

    let prober = Prober::start();
    cluster.node(&holder)?.kill("kube-apiserver")?;
    let after = wait_for_failover(&mut cluster, &holder)?;
    prober.end("the holder's API server was killed")?;

    until_ready(&mut cluster)?;
    let prober = Prober::start();
    cluster.cut_power(&after)?;
    let third = wait_for_failover(&mut cluster, &after)?;
    prober.end("the holder's power was cut")?;

    cluster.power_on(&[&after])?;
    until_ready(&mut cluster)?;
    let prober = Prober::start();
    let at = cluster.node_argument(&third)?;
    cluster.machinectl(&["reboot", "-n", &at], 60)?;
    let fourth = wait_for_failover(&mut cluster, &third)?;
    let faults = fault_count(&mut cluster, &fourth)?;
    cluster.complete_reboot(&third, 180)?;
    prober.end("the holder was rebooted")?;

    until_ready(&mut cluster)?;
    // A machine that returns must not preempt the current holder. It may still get the address if
    // the holder becomes unready, which a long etcd election or a busy host can cause.
    let last = wait_for_holder(&mut cluster)?;
    let holder_was_unready = fault_count(&mut cluster, &fourth)? > faults;
    ensure!(
        last != third || holder_was_unready,
        "{third} took the virtual IP back after its reboot"
    );
    // The virtual IP still follows the API server's readiness while the agent restarts.
    cluster.node(&last)?.kill("machined.service")?;
    cluster.node(&last)?.kill("kube-apiserver")?;
    wait_for_failover(&mut cluster, &last)?;
    until_ready(&mut cluster)?;
    wait_for_separate_etcd_leader(&mut cluster)?;
    cluster.done();
    Ok(())
}

/// How often this machine's keepalived has withdrawn because its API server was not ready.
fn fault_count(cluster: &mut Cluster, name: &str) -> anyhow::Result<usize> {
    let log = cluster.node(name)?.journal("keepalived")?;
    Ok(log.matches("Entering FAULT STATE").count())
}

/// Waits until exactly one machine holds the virtual IP, and returns its name.
fn wait_for_holder(cluster: &mut Cluster) -> anyhow::Result<String> {
    let mut holder = String::new();
    cluster.until(60, "one machine to hold the virtual IP", |cluster, _| {
        let holders = cluster.holders()?;
        ensure!(holders.len() == 1, "the virtual IP is held by {holders:?}");
        holder.clone_from(&holders[0]);
        Ok(())
    })?;
    Ok(holder)
}

fn wait_for_failover(cluster: &mut Cluster, from: &str) -> anyhow::Result<String> {
    let description = format!("a machine other than {from} to hold the virtual IP");
    let mut holder = String::new();
    cluster.until(60, &description, |cluster, _| {
        let holders = cluster.holders()?;
        ensure!(
            holders.len() == 1 && holders[0] != from,
            "the virtual IP is held by {holders:?}"
        );
        holder.clone_from(&holders[0]);
        Ok(())
    })?;
    Ok(holder)
}

fn until_ready(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.until_joined(&ALL, 180)?;
    cluster.until_settled(&ALL)?;
    Ok(())
}

/// Waits until the etcd leader is not the holder of the virtual IP, so that one failure cannot take
/// out both.
fn wait_for_separate_etcd_leader(cluster: &mut Cluster) -> anyhow::Result<()> {
    // After it has handed over the leadership, the holder is allowed to be the leader again for a
    // minute.
    let description = "the etcd leader to differ from the virtual IP's holder";
    cluster.until(180, description, |cluster, deadline| {
        let holder = wait_for_holder(cluster)?;
        let members = cluster.members(&ALL, deadline)?;
        let leader = members.iter().find(|m| m.leader);
        let leader = leader.context("etcd has no leader")?;
        ensure!(
            leader.name != holder,
            "{holder} is the etcd leader and holds the virtual IP"
        );
        Ok(())
    })
}

/// Sends requests to the virtual IP in a loop, each on a new connection.
struct Prober {
    stop: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<ProbeStats>,
}

#[derive(Default)]
struct ProbeStats {
    sent: u32,
    failed: u32,
    longest_outage: Duration,
}

impl Prober {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stop_requested = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let (mut stats, mut last_success) = (ProbeStats::default(), Instant::now());
            let deadline = Deadline::new(60, "a response through the virtual IP");
            loop {
                stats.sent += 1;
                let succeeded = virtual_ip_responds();
                stats.longest_outage = stats.longest_outage.max(last_success.elapsed());
                if succeeded {
                    last_success = Instant::now();
                } else {
                    stats.failed += 1;
                }
                // Stop only after a successful request, or when the deadline has passed.
                if stop_requested.load(Ordering::Relaxed) && (succeeded || deadline.left().is_err())
                {
                    return stats;
                }
            }
        });
        Self { stop, thread }
    }

    fn end(self, description: &str) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let stats = self
            .thread
            .join()
            .ok()
            .context("the prober thread panicked")?;
        eprintln!(
            "when {description}: {} of {} requests failed, and the longest outage was {} ms",
            stats.failed,
            stats.sent,
            stats.longest_outage.as_millis()
        );
        ensure!(stats.sent > stats.failed, "no request succeeded");
        Ok(())
    }
}

fn virtual_ip_responds() -> bool {
    let [nsenter, seat] = Net::operator_prefix();
    let url = format!("https://{VIRTUAL_IP}:6443/readyz");
    let mut command = std::process::Command::new(nsenter);
    command
        .args([
            &seat,
            "curl",
            "--silent",
            "--insecure",
            "--fail",
            "--max-time",
            "0.5",
        ])
        .args(["--output", "/dev/null", &url]);
    command.status().is_ok_and(|status| status.success())
}
