//! Benchmarks failover of the Kubernetes API endpoint: machined's virtual IP against the keepalived
//! and haproxy setup from kubeadm's HA guide. Both front the same three API servers, and faults are
//! injected into each in turn.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use qemu_tests::netns::{Cluster, VIRTUAL_IP};

use crate::client::Client;
use crate::guide;
use crate::load::{Load, LoadStats};
use crate::settings::Settings;
use crate::table::Table;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// The pause between faults, long enough for the health checks of both setups to find all API
/// servers again.
const RECOVERY_PAUSE: Duration = Duration::from_secs(10);

/// The target for the longest time without a response after a power cut or a crash.
const MAX_GAP_SECONDS: f64 = 0.3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Ours,
    Guide,
}

#[derive(Clone, Copy)]
enum Fault {
    PowerCut,
    Killed,
    Frozen,
    Reboot,
}

const FAULTS: [(Fault, &str); 4] = [
    (Fault::PowerCut, "the holder's power is cut"),
    (Fault::Killed, "the holder's API server is killed"),
    (Fault::Frozen, "the holder's API server hangs"),
    (Fault::Reboot, "the holder reboots on request"),
];

/// Injects each fault into each setup the configured number of times.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("bench-endpoint", &ALL)?;
    // The machines' firewall blocks every port that machined does not need.
    cluster.open_port("guide", guide::PORT)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    for name in ALL {
        guide::start(&mut cluster, name, &ALL)?;
    }
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let mut results: [[Vec<LoadStats>; 2]; 4] = Default::default();
    let mut outcome = Ok(());
    'all: for round in 1..=settings.faults {
        for (place, (fault, name)) in FAULTS.into_iter().enumerate() {
            for (column, side) in [Side::Ours, Side::Guide].into_iter().enumerate() {
                match inject_fault(&mut cluster, &client, fault, side) {
                    Ok(stats) => {
                        let setup = if side == Side::Ours {
                            "ours"
                        } else {
                            "kubeadm HA guide"
                        };
                        eprintln!(
                            "bench: round {round}: {name}: {setup}: {:.2} s without a response, {} of {} requests failed",
                            stats.gap, stats.failed, stats.sent
                        );
                        results[place][column].push(stats);
                    }
                    Err(error) => {
                        outcome = Err(error.context(format!("round {round}: {name}")));
                        break 'all;
                    }
                }
            }
        }
    }
    add_rows(&results, table);
    outcome?;
    cluster.done();
    Ok(())
}

fn add_rows(results: &[[Vec<LoadStats>; 2]; 4], table: &mut Table) {
    let each = |place: usize, of: fn(&LoadStats) -> f64| {
        [0, 1].map(|side| results[place][side].iter().map(of).collect::<Vec<_>>())
    };
    for (place, (fault, name)) in FAULTS.into_iter().enumerate() {
        let [ours, peer] = each(place, |stats| stats.gap);
        let [failed, peers_failed] = each(place, LoadStats::failed_requests);
        let (gap_row, failed_row) = (
            format!("endpoint, {name}: gap"),
            format!("endpoint, {name}: requests failed"),
        );
        if matches!(fault, Fault::Reboot | Fault::Frozen) {
            table.compare_without_target(&gap_row, "s", &ours, &peer);
        } else {
            table.compare_worst(&gap_row, "s", &ours, &peer, MAX_GAP_SECONDS);
        }
        let allowed_failures = if matches!(fault, Fault::Reboot) {
            0.0
        } else {
            peers_failed.iter().copied().fold(0.0, f64::max)
        };
        table.compare_worst(&failed_row, "", &failed, &peers_failed, allowed_failures);
    }
}

/// Injects a fault into the machine that holds the setup's address, measures the effect, and
/// restores the machine.
fn inject_fault(
    cluster: &mut Cluster,
    client: &Client,
    fault: Fault,
    side: Side,
) -> anyhow::Result<LoadStats> {
    let holder = wait_for_holder(cluster, side)?;
    let (address, port) = address_of(side);
    let to = SocketAddr::new(address.parse()?, port);
    // Requests time out after one second, except during a planned reboot, when they may take
    // longer.
    let timeout_seconds = match fault {
        Fault::Reboot => 5,
        _ => 1,
    };
    let load = Load::start(client, to, Duration::from_secs(timeout_seconds));
    let window = |seconds| std::thread::sleep(Duration::from_secs(seconds));
    window(2);
    let stats = match fault {
        Fault::PowerCut => {
            cluster.cut_power(&holder)?;
            window(15);
            let stats = load.finish()?;
            cluster.power_on(&[&holder])?;
            guide::start(cluster, &holder, &ALL)?;
            stats
        }
        Fault::Killed => {
            cluster.node(&holder)?.kill("kube-apiserver")?;
            window(15);
            load.finish()?
        }
        Fault::Frozen => {
            cluster.node(&holder)?.freeze("kube-apiserver")?;
            window(40);
            let stats = load.finish()?;
            cluster.node(&holder)?.thaw("kube-apiserver")?;
            stats
        }
        Fault::Reboot => {
            let node = cluster.node_argument(&holder)?;
            let words = ["reboot", "-n", &node, "--drain-timeout", "20s"];
            cluster.machinectl(&words, 60)?;
            cluster.complete_reboot(&holder, 180)?;
            guide::start(cluster, &holder, &ALL)?;
            cluster.until_joined(&ALL, 300)?;
            window(RECOVERY_PAUSE.as_secs());
            load.finish()?
        }
    };
    Ok(stats)
}

fn address_of(side: Side) -> (&'static str, u16) {
    match side {
        Side::Ours => (VIRTUAL_IP, 6443),
        Side::Guide => (guide::ADDRESS, guide::PORT),
    }
}

/// Waits until the cluster is healthy again, and returns the machine that holds the setup's
/// address.
fn wait_for_holder(cluster: &mut Cluster, side: Side) -> anyhow::Result<String> {
    cluster.until_joined(&ALL, 300)?;
    for name in ALL {
        let node = cluster.node_argument(name)?;
        let settled = ["status", "-n", &node, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 180)?;
    }
    std::thread::sleep(RECOVERY_PAUSE);
    let mut holder = String::new();
    cluster.until(60, "one machine to hold each address", |cluster, _| {
        for of in [Side::Ours, Side::Guide] {
            let holders = cluster.holders_of(address_of(of).0)?;
            ensure!(
                holders.len() == 1,
                "{} is held by {holders:?}",
                address_of(of).0
            );
            if of == side {
                holder.clone_from(&holders[0]);
            }
        }
        Ok(())
    })?;
    Ok(holder)
}
