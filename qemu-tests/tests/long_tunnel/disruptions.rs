//! Restarts the agents, stops the API server, and reboots and resets the worker.

use std::net::{SocketAddr, TcpStream};

use anyhow::ensure;
use qemu_tests::tunnel::{
    CP1, NODES, W1, install_probe, pod_addresses, probe, reconcile_count, shell,
    wait_until_pods_connect, wait_until_ready,
};
use qemu_tests::{RoutedCluster, until};

use crate::reports::published_key;
use crate::{Step, traffic};

pub(crate) fn agent_restart_loses_no_packet(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    expect_no_loss(cluster, 9001, |cluster| {
        restart_agents(cluster)?;
        NODES
            .into_iter()
            .try_for_each(|node| wait_until_ready(cluster, node))
    })
}

pub(crate) fn api_outage_loses_no_packet(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    expect_no_loss(cluster, 9002, |cluster| {
        // A paused kubelet cannot restart the API server.
        shell(
            cluster,
            CP1,
            "systemctl kill --kill-whom=main -s STOP kubelet",
        )?;
        let outcome = stop_api_server_and_restart_agents(cluster);
        shell(
            cluster,
            CP1,
            "systemctl kill --kill-whom=main -s CONT kubelet",
        )?;
        cluster.until_prints("get --raw /readyz", "ok")?;
        NODES
            .into_iter()
            .try_for_each(|node| wait_until_ready(cluster, node))?;
        outcome
    })
}

/// The new agents have never seen a list of Nodes, and must keep the kernel's peers.
fn stop_api_server_and_restart_agents(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let is_down = || TcpStream::connect((CP1.address, 6443)).is_err();
    shell(
        cluster,
        CP1,
        "kill -KILL $(ss -Hltnp sport = :6443 | grep -o 'pid=[0-9]*' | cut -d= -f2 | sort -u)",
    )?;
    until(60, "the API server to stop", || Ok(is_down()))?;
    restart_agents(cluster)?;
    traffic::pods_connect_over_ipv4(cluster)?;
    ensure!(
        is_down(),
        "the API server restarted before the checks were done"
    );
    Ok(())
}

fn restart_agents(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for node in NODES {
        shell(cluster, node, "systemctl restart machined")?;
    }
    NODES.into_iter().try_for_each(|node| {
        until(180, "the new agent's first reconcile pass", || {
            Ok(reconcile_count(cluster, node)? > 0)
        })
    })
}

/// Streams datagrams between the pods during `disruption`. TCP would hide a short interruption.
fn expect_no_loss(
    cluster: &mut RoutedCluster<'_>,
    port: u16,
    disruption: Step,
) -> anyhow::Result<()> {
    let receiver = SocketAddr::new(pod_addresses(cluster, CP1)?[0], port);
    let count_received = |cluster: &mut RoutedCluster<'_>| -> anyhow::Result<u32> {
        Ok(shell(cluster, CP1, &format!("wc -l </run/probe/stream-{port}"))?.parse()?)
    };
    let devices = device_indexes(cluster)?;
    probe(cluster, CP1, &format!("in_pod record {port} stream-{port}"))?;
    probe(cluster, W1, &format!("in_pod background stream {receiver}"))?;
    let outcome = until(30, "the stream to start", || {
        Ok(count_received(cluster)? > 0)
    })
    .and_then(|()| disruption(cluster));
    let sent = probe(cluster, W1, "stop_stream");
    outcome?;
    let sent: u32 = sent?.parse()?;
    until(15, "the rest of the stream", || {
        let received = count_received(cluster)?;
        ensure!(received == sent, "{received} of {sent} datagrams arrived");
        Ok(true)
    })?;
    ensure!(
        device_indexes(cluster)? == devices,
        "a tunnel device was recreated"
    );
    Ok(())
}

fn device_indexes(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<Vec<String>> {
    let index = |node| shell(cluster, node, "cat /sys/class/net/cni-wg/ifindex");
    NODES.into_iter().map(index).collect()
}

pub(crate) fn reboot_keeps_the_key(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let before = published_key(cluster, W1)?;
    cluster.machinectl(&["reboot", "-n", W1.name, "--wait", "--timeout=30m"])?;
    expect_worker_recovers(cluster)?;
    let after = published_key(cluster, W1)?;
    ensure!(
        after.is_some() && after == before,
        "the key changed from {before:?} to {after:?}"
    );
    Ok(())
}

pub(crate) fn reset_replaces_the_key(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let before = published_key(cluster, W1)?;
    cluster.machine(W1.name)?.forget_console();
    cluster.machinectl(&["reset", "-n", W1.name, "--yes", "--quick"])?;
    // The seed is still attached, and supplies the address and the enrolment bundle.
    cluster
        .machine(W1.name)?
        .console("machined: maintenance", 600)?;
    cluster.apply_cluster_file(&[])?;
    expect_worker_recovers(cluster)?;
    let after = published_key(cluster, W1)?;
    ensure!(
        after.is_some() && after != before,
        "the reset did not replace the key: {after:?}"
    );
    Ok(())
}

fn expect_worker_recovers(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    install_probe(cluster, W1)?;
    wait_until_pods_connect(cluster)?;
    traffic::full_size_packets_arrive(cluster)
}
