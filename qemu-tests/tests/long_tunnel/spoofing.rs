//! Sends datagrams with pod source addresses from the router to the worker, and to the worker's pod.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::ensure;
use qemu_tests::tunnel::{CP1, W1, ipv6_address, on_router, pod_addresses, probe};
use qemu_tests::{RoutedCluster, until};

/// Addresses in the pod ranges that belong to no node.
const SOURCES: [&str; 2] = ["10.245.255.2", "fd00:10:244:1ff::2"];
/// A port that the firewall opens only to pods and nodes.
const PORT: u16 = 9000;

/// Starts the receivers. This is the positive control for [`packets_are_dropped`].
pub(crate) fn packets_arrive(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    probe(cluster, W1, &format!("record {PORT} datagrams"))?;
    probe(cluster, W1, &format!("in_pod record {PORT} datagrams"))?;
    let targets = targets(cluster)?;
    let ([node4, node6, pod4, pod6], [source4, source6]) = (targets, SOURCES);
    on_router(&format!(
        "ip address add {source4} dev lo; ip address add {source6} dev lo nodad
        ip route add {pod4} via {node4}; ip route add {pod6} via {node6}"
    ))?;
    until(30, "the spoofed datagrams to arrive", || {
        send_spoofed(&targets, "control")?;
        all_received(cluster, &targets, "control")
    })
}

pub(crate) fn packets_are_dropped(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let targets = targets(cluster)?;
    // The genuine datagrams are sent later, and show that the receivers still work.
    until(30, "the remote pod's datagrams to arrive", || {
        send_spoofed(&targets, "spoofed")?;
        for target in targets {
            let receiver = SocketAddr::new(target, PORT);
            probe(
                cluster,
                CP1,
                &format!("in_pod send {receiver} genuine-{target}"),
            )?;
        }
        all_received(cluster, &targets, "genuine")
    })?;
    let received = probe(cluster, W1, "cat datagrams")?;
    ensure!(
        !received.contains("spoofed"),
        "the worker accepted a pod address on its NIC:\n{received}"
    );
    Ok(())
}

fn targets(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<[IpAddr; 4]> {
    let [pod4, pod6] = pod_addresses(cluster, W1)?;
    Ok([W1.address.parse()?, ipv6_address(W1).parse()?, pod4, pod6])
}

fn send_spoofed(targets: &[IpAddr], label: &str) -> anyhow::Result<()> {
    for &target in targets {
        let socket = UdpSocket::bind((SOURCES[usize::from(target.is_ipv6())], 0))?;
        socket.send_to(format!("{label}-{target}\n").as_bytes(), (target, PORT))?;
    }
    Ok(())
}

fn all_received(
    cluster: &mut RoutedCluster<'_>,
    targets: &[IpAddr],
    label: &str,
) -> anyhow::Result<bool> {
    let received = probe(cluster, W1, "cat datagrams")?;
    Ok(targets
        .iter()
        .all(|target| received.contains(&format!("{label}-{target}"))))
}
