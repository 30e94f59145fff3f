//! Measures the pod network's WireGuard tunnel on two VMs, because the host's kernel may lack WireGuard.

mod peers;
mod throughput;

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::tunnel::{NODES, set_tunnel, upload, wait_until_pods_connect, with_cluster};
use qemu_tests::{RoutedCluster, peer_script, run};

use crate::table::Table;

/// Measures the tunnel's throughput, and the cost of many peers.
pub fn compare(table: &mut Table) -> anyhow::Result<()> {
    let fetched = run(&peer_script("wireguard-tools.sh"), &[], &[], 600)?;
    ensure!(fetched.code == 0, "cannot download wg: {}", fetched.stderr);
    let wg = std::fs::read(Path::new(fetched.stdout.trim()).join("usr/bin/wg"))?;
    let measure = || {
        with_cluster("bench-tunnel", |cluster| {
            prepare(cluster, &wg)?;
            let throughput = throughput::compare(cluster, table)
                .inspect_err(|error| eprintln!("bench: cannot measure the throughput: {error:#}"));
            peers::compare(cluster, table).and(throughput)
        })
    };
    // The cluster moves its thread into a network namespace, which later benchmarks must not inherit.
    std::thread::scope(|scope| scope.spawn(measure).join())
        .ok()
        .context("the tunnel benchmark panicked")?
}

fn prepare(cluster: &mut RoutedCluster<'_>, wg: &[u8]) -> anyhow::Result<()> {
    eprintln!("bench: switching the tunnel on");
    // The other controllers would keep an emulated machine busy with updates of the fake Nodes.
    cluster.edit_cluster_file(|file| {
        file["config"]["cluster"]["controllerManager"]["extraArgs"]["controllers"] =
            "daemonset,nodeipam".into();
    })?;
    set_tunnel(cluster, "wireguard")?;
    // Only new pods get the tunnel's MTU.
    cluster.kubectl("delete pods -l app=probe --timeout=15m")?;
    for node in NODES {
        upload(cluster, node, "wg", wg)?;
        upload(cluster, node, "bench.sh", include_bytes!("tunnel/bench.sh"))?;
    }
    wait_until_pods_connect(cluster)
}
