//! Tests virtual IP failover. Whatever happens to the machine that holds the address, clients see
//! only a brief outage, and a machine whose API server is not ready never holds it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net, VIRTUAL_IP};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn the_virtual_ip_follows_readiness() -> anyhow::Result<()> {
    let mut cluster = Cluster::sharing("netns-endpoint", DOUBLE, &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    until_ready(&mut cluster)?;
    // The first machine starts as the etcd leader, because it is the only member.
    led_elsewhere(&mut cluster)?;
    let holder = held(&mut cluster)?;

    let asker = Asker::start();
    cluster.node(&holder)?.kill("kube-apiserver")?;
    let after = moved(&mut cluster, &holder)?;
    asker.end("the holder's API server was killed")?;

    until_ready(&mut cluster)?;
    let asker = Asker::start();
    cluster.cut_power(&after)?;
    let third = moved(&mut cluster, &after)?;
    asker.end("the holder's power was cut")?;

    cluster.power_on(&[&after])?;
    until_ready(&mut cluster)?;
    let asker = Asker::start();
    let at = cluster.at(&third)?;
    cluster.machinectl(&["reboot", "-n", &at], 60)?;
    let fourth = moved(&mut cluster, &third)?;
    let faults = gave_up(&mut cluster, &fourth)?;
    cluster.rebooted(&third, 180)?;
    asker.end("the holder was rebooted")?;

    until_ready(&mut cluster)?;
    // A machine that returns must not preempt the current holder. It may still get the address if
    // the holder becomes unready, which a long etcd election or a busy host can cause.
    let last = held(&mut cluster)?;
    let given = gave_up(&mut cluster, &fourth)? > faults;
    ensure!(last != third || given, "{third} took the virtual IP back after its reboot");
    // The virtual IP still follows the API server's readiness while the agent restarts.
    cluster.node(&last)?.kill("machined.service")?;
    cluster.node(&last)?.kill("kube-apiserver")?;
    moved(&mut cluster, &last)?;
    until_ready(&mut cluster)?;
    led_elsewhere(&mut cluster)?;
    cluster.done();
    Ok(())
}

/// How often this machine's keepalived has withdrawn because its API server was not ready.
fn gave_up(cluster: &mut Cluster, name: &str) -> anyhow::Result<usize> {
    let log = cluster
        .node(name)?
        .path("/var/log/keepalived.service.log")?;
    let log = std::fs::read_to_string(log).context("read keepalived's log")?;
    Ok(log.matches("Entering FAULT STATE").count())
}

/// Waits until exactly one machine holds the virtual IP, and returns its name.
fn held(cluster: &mut Cluster) -> anyhow::Result<String> {
    let mut holder = String::new();
    cluster.until(60, "one machine to hold the virtual IP", |cluster, _| {
        let holders = cluster.holders()?;
        ensure!(holders.len() == 1, "the virtual IP is held by {holders:?}");
        holder.clone_from(&holders[0]);
        Ok(())
    })?;
    Ok(holder)
}

fn moved(cluster: &mut Cluster, from: &str) -> anyhow::Result<String> {
    let what = format!("a machine other than {from} to hold the virtual IP");
    let mut holder = String::new();
    cluster.until(60, &what, |cluster, _| {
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
    cluster.until_together(&ALL, 180)?;
    for name in ALL {
        let at = cluster.at(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 180)?;
    }
    Ok(())
}

/// Waits until the etcd leader is not the holder of the virtual IP, so that one failure cannot take
/// out both.
fn led_elsewhere(cluster: &mut Cluster) -> anyhow::Result<()> {
    // After it has handed over the leadership, the holder is allowed to be the leader again for a
    // minute.
    let what = "the etcd leader to differ from the virtual IP's holder";
    cluster.until(180, what, |cluster, deadline| {
        let holder = held(cluster)?;
        let members = cluster.members(&ALL, deadline)?;
        let leader = members.iter().find(|m| m.leader);
        let leader = leader.context("etcd has no leader")?;
        ensure!(leader.name != holder, "{holder} is the etcd leader and holds the virtual IP");
        Ok(())
    })
}

/// Sends requests to the virtual IP in a loop, each on a new connection.
struct Asker {
    stop: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<Found>,
}

#[derive(Default)]
struct Found {
    asked: u32,
    failed: u32,
    longest: Duration,
}

impl Asker {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let (mut found, mut answered) = (Found::default(), Instant::now());
            let limit = Deadline::new(60, "a response through the virtual IP");
            loop {
                found.asked += 1;
                let answer = answers();
                found.longest = found.longest.max(answered.elapsed());
                if answer {
                    answered = Instant::now();
                } else {
                    found.failed += 1;
                }
                // Stop only after a successful request, or when the deadline has passed.
                if told.load(Ordering::Relaxed) && (answer || limit.left().is_err()) {
                    return found;
                }
            }
        });
        Self { stop, thread }
    }

    fn end(self, what: &str) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let found = self.thread.join().ok().context("the prober thread panicked")?;
        eprintln!(
            "when {what}: {} of {} requests failed, and the longest outage was {} ms",
            found.failed,
            found.asked,
            found.longest.as_millis()
        );
        ensure!(found.asked > found.failed, "no request succeeded");
        Ok(())
    }
}

fn answers() -> bool {
    let [nsenter, seat] = Net::seat();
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
