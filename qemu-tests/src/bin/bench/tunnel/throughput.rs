//! Compares TCP throughput through the agent's tunnel with a link that is configured with `wg`.

use std::time::Instant;

use anyhow::ensure;
use qemu_tests::RoutedCluster;
use qemu_tests::tunnel::{CP1, DIRECTIONS, NODES, W1, pod_addresses, probe};

use crate::table::Table;

const ROUNDS: usize = 8;
/// A transfer must last this long, so that the time to start the client is negligible.
const MIN_TRANSFER_SECONDS: f64 = 5.0;
/// The first three octets of the baseline's subnets, on the control plane and on the worker.
const BASELINE_SUBNETS: [&str; 2] = ["172.31.1", "172.31.2"];

/// A path between a network namespace on each node.
struct Link {
    namespace: &'static str,
    device: &'static str,
    server: String,
}

pub(super) fn compare(cluster: &mut RoutedCluster<'_>, table: &mut Table) -> anyhow::Result<()> {
    let links = create_links(cluster)?;
    let mut megabytes = 8;
    for link in &links {
        download(cluster, link, 1)?;
        while download(cluster, link, megabytes)? < MIN_TRANSFER_SECONDS {
            megabytes *= 2;
        }
    }
    let (mut rates, mut costs) = ([const { Vec::new() }; 2], [const { Vec::new() }; 2]);
    for round in 1..=ROUNDS {
        for column in [round % 2, 1 - round % 2] {
            let (link, busy_before) = (&links[column], busy_milliseconds(cluster)?);
            let rate = f64::from(megabytes) * 8.0 / download(cluster, link, megabytes)?;
            let cost = (busy_milliseconds(cluster)? - busy_before) / f64::from(megabytes);
            eprintln!(
                "bench: round {round}: {}: {rate:.1} Mbit/s, {cost:.1} ms of CPU time per MB",
                link.device
            );
            rates[column].push(rate);
            costs[column].push(cost);
        }
    }
    table.compare_at_least(
        "pod-to-pod throughput in the tunnel | hand-configured WireGuard",
        "Mbit/s",
        &rates[0],
        &rates[1],
        0.9,
    );
    table.compare_without_target(
        "guest CPU time per MB in the tunnel | hand-configured WireGuard",
        "ms",
        &costs[0],
        &costs[1],
    );
    Ok(())
}

/// Returns the agent's link and the baseline, each with a server on the control plane.
fn create_links(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<[Link; 2]> {
    let mut peers = Vec::new();
    for ((node, other), subnet) in DIRECTIONS.into_iter().zip(BASELINE_SUBNETS) {
        let key = probe(
            cluster,
            node,
            &format!("./bench.sh create_baseline {subnet}"),
        )?;
        probe(cluster, node, "./bench.sh name_pod_namespace")?;
        peers.push((other, format!("{key} {} {subnet}", node.address)));
    }
    for (node, peer) in peers {
        probe(
            cluster,
            node,
            &format!("./bench.sh add_baseline_peer {peer}"),
        )?;
    }
    let links = [
        Link {
            namespace: "pod",
            device: "cni-wg",
            server: pod_addresses(cluster, CP1)?[0].to_string(),
        },
        Link {
            namespace: "manual",
            device: "cni-manual",
            server: format!("{}.2", BASELINE_SUBNETS[0]),
        },
    ];
    for link in &links {
        probe(
            cluster,
            CP1,
            &format!("./bench.sh serve_zeros {}", link.namespace),
        )?;
    }
    Ok(links)
}

/// Returns the duration of a download to the worker, in seconds of host time.
fn download(cluster: &mut RoutedCluster<'_>, link: &Link, megabytes: u32) -> anyhow::Result<f64> {
    let Link {
        namespace,
        device,
        server,
    } = link;
    let (bytes, started) = (u64::from(megabytes) * 1_000_000, Instant::now());
    let received: u64 = probe(
        cluster,
        W1,
        &format!("./bench.sh download {namespace} {device} {server} {bytes}"),
    )?
    .parse()?;
    ensure!(
        received >= bytes,
        "{device} received only {received} of {bytes} bytes"
    );
    Ok(started.elapsed().as_secs_f64())
}

fn busy_milliseconds(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<f64> {
    let busy = |node| Ok(probe(cluster, node, "./bench.sh busy_time")?.parse::<f64>()?);
    NODES.into_iter().map(busy).sum()
}
