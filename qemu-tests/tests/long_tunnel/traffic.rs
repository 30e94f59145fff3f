//! Checks which traffic reaches the other node's pod.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use qemu_tests::tunnel::{
    CP1, DIRECTIONS, ECHO_PORT, IDENTITY_PORT, W1, on_router, pod_addresses, probe,
};
use qemu_tests::{RoutedCluster, until};
use serde_json::Value;

const LINK_MTU: usize = 1500;
const TUNNEL_MTU: usize = LINK_MTU - 80;
const TCP_HEADER: usize = 20;
const UDP_HEADER: usize = 8;

pub(crate) fn pods_connect_over_ipv4(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    pods_connect(cluster, 0)
}

pub(crate) fn pods_connect_over_ipv6(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    pods_connect(cluster, 1)
}

/// Connects in both directions. The server must see the client pod's own address.
fn pods_connect(cluster: &mut RoutedCluster<'_>, family: usize) -> anyhow::Result<()> {
    for (from, to) in DIRECTIONS {
        let client = pod_addresses(cluster, from)?[family];
        let server = SocketAddr::new(pod_addresses(cluster, to)?[family], IDENTITY_PORT);
        let response = probe(cluster, from, &format!("in_pod identify {server}"))?;
        let (node, source) = response
            .split_once('\n')
            .with_context(|| format!("{server} responded with {response:?}"))?;
        let source = source
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()?
            .to_canonical();
        ensure!(
            node == to.name && source == client,
            "{client} connected to {server}, and reached {node} as {source}"
        );
    }
    Ok(())
}

/// Must run before any large packet, because path MTU discovery would also lower the segment size.
pub(crate) fn segment_size_is_clamped(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    expect_worker_pod_mtu(cluster, LINK_MTU)?;
    for address in pod_addresses(cluster, CP1)? {
        let server = SocketAddr::new(address, ECHO_PORT);
        let size: usize = probe(cluster, W1, &format!("in_pod segment_size {server}"))?.parse()?;
        ensure!(
            size + TCP_HEADER + ip_header(address) <= TUNNEL_MTU,
            "the MSS to {server} is {size}, which does not fit the tunnel"
        );
    }
    Ok(())
}

/// Echoes a TCP stream, and a datagram that fills the tunnel's MTU and must not be fragmented.
pub(crate) fn full_size_packets_arrive(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for address in pod_addresses(cluster, CP1)? {
        let server = SocketAddr::new(address, ECHO_PORT);
        probe(
            cluster,
            W1,
            &format!("in_pod round_trip TCP:{server} 200000 stream"),
        )?;
        // IP_MTU_DISCOVER or IPV6_MTU_DISCOVER, set to "do not fragment".
        let option = if address.is_ipv4() {
            "0:10:2"
        } else {
            "41:23:2"
        };
        let bytes = TUNNEL_MTU - ip_header(address) - UDP_HEADER;
        probe(
            cluster,
            W1,
            &format!("in_pod round_trip UDP:{server},setsockopt-int={option} {bytes} datagram"),
        )?;
    }
    Ok(())
}

fn ip_header(address: IpAddr) -> usize {
    if address.is_ipv4() { 20 } else { 40 }
}

pub(crate) fn new_pod_has_the_tunnel_mtu(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    expect_worker_pod_mtu(cluster, TUNNEL_MTU)
}

fn expect_worker_pod_mtu(cluster: &mut RoutedCluster<'_>, mtu: usize) -> anyhow::Result<()> {
    let link = probe(cluster, W1, "in_pod ip link show eth0")?;
    ensure!(
        link.contains(&format!(" mtu {mtu} ")),
        "expected the MTU {mtu}: {link}"
    );
    Ok(())
}

/// The API server reaches webhooks in this way.
pub(crate) fn hosts_reach_remote_pods(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for (from, to) in DIRECTIONS {
        for address in pod_addresses(cluster, to)? {
            let server = SocketAddr::new(address, ECHO_PORT);
            probe(
                cluster,
                from,
                &format!("round_trip TCP:{server} 20000 host"),
            )?;
        }
    }
    Ok(())
}

pub(crate) fn service_reaches_remote_pod(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let addresses = cluster.kubectl("get service probe -o jsonpath={.spec.clusterIPs}")?;
    for address in serde_json::from_str::<[IpAddr; 2]>(&addresses)? {
        let service = SocketAddr::new(address, 80);
        for client in ["in_pod identify", "identify"] {
            // kube-proxy chooses one of the two pods at random.
            until(
                120,
                &format!("the remote pod to respond at {service}"),
                || Ok(probe(cluster, W1, &format!("{client} {service}"))?.starts_with(CP1.name)),
            )?;
        }
    }
    Ok(())
}

/// Shows that the pods need the tunnel, and that the router counts packets that bypass the tunnel.
pub(crate) fn router_drops_pod_addresses(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    for address in pod_addresses(cluster, CP1)? {
        let (server, before) = (SocketAddr::new(address, ECHO_PORT), leaked_packets()?);
        until(
            30,
            &format!("the router to drop a packet for {server}"),
            || {
                probe(cluster, W1, &format!("in_pod send {server} unencrypted"))?;
                Ok(leaked_packets()? > before)
            },
        )?;
    }
    Ok(())
}

pub(crate) fn no_packet_bypassed_the_tunnel(_: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let leaked = leaked_packets()?;
    ensure!(
        leaked == 0,
        "the router received {leaked} unencrypted packets for pods"
    );
    Ok(())
}

fn leaked_packets() -> anyhow::Result<u64> {
    let list: Value = serde_json::from_str(&on_router("nft -j list counter inet router leaked")?)?;
    list["nftables"][1]["counter"]["packets"]
        .as_u64()
        .context("nft printed no counter")
}
