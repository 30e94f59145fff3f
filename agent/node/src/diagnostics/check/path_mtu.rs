//! Tests whether full-size packets reach the other nodes.
//!
//! The agent may not send ICMP, so a probe is one TCP segment to a node's machine API, which every
//! node's firewall accepts. The segment is not valid TLS, so the node closes the connection as soon
//! as the segment arrives. A node that reacts to a small segment but not to a large one is behind a
//! link that drops large packets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use machined_proto::v1::HostCheck;
use nix::sys::socket::{getsockopt, sockopt::TcpMaxSeg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::transport::{ProbeError, connect};
use super::{ClusterPeers, Subject};
use crate::network::interfaces;

const KIND: &str = "path-mtu";

const MAX_NODES: usize = 64;

/// Allows three retransmissions, but ends before `tcp_mtu_probing` would shrink the segment.
const REACTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for all probes of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(12);

/// A packet size that every link carries.
const SMALL_PACKET: u32 = 128;

/// The sizes that are tried if full-size packets are lost, in ascending order.
const COMMON_MTUS: [u32; 11] = [
    576, 1200, 1280, 1350, 1400, 1420, 1450, 1492, 1500, 8950, 9000,
];

/// The size of the TCP timestamp option, which Linux sends by default.
const TIMESTAMP_BYTES: u32 = 12;

/// The sizes that a connection uses, as whole IP packets.
struct PathSizes {
    /// The MTU of this machine's link, or a lower MTU that a router has reported.
    own_mtu: u32,
    /// The largest packet, which the other node's MTU also limits.
    negotiated: u32,
}

pub(super) async fn check_paths(peers: &ClusterPeers) -> Vec<HostCheck> {
    let nodes: Vec<IpAddr> = peers
        .control_planes
        .iter()
        .chain(&peers.nodes)
        .copied()
        .collect();
    let total = nodes.len();
    let mut checks = join_all(nodes.into_iter().take(MAX_NODES).map(check_path)).await;
    if total > MAX_NODES {
        checks.push(Subject::new(KIND, "").skipped(format!(
            "only {MAX_NODES} of {total} other nodes were tested"
        )));
    }
    checks
}

async fn check_path(node: IpAddr) -> HostCheck {
    let subject = Subject::new(KIND, node);
    let next_step = "check that the node is up, and that no firewall drops its machine API port";
    match timeout(
        NODE_TIMEOUT,
        measure_path((node, machined_proto::PORT).into()),
    )
    .await
    {
        Ok(Ok(check)) => check,
        Ok(Err(ProbeError::Refused)) => {
            subject.skipped("the node is up, but does not serve the machine API")
        }
        Ok(Err(error)) => subject.warning(
            format!("cannot test the path to this node: {error}"),
            next_step,
        ),
        Err(_) => subject.warning("the node responds too slowly to test the path", next_step),
    }
}

async fn measure_path(node: SocketAddr) -> Result<HostCheck, ProbeError> {
    let subject = Subject::new(KIND, node.ip());
    let (
        mut arrived,
        PathSizes {
            own_mtu,
            negotiated,
        },
    ) = send_packet(node, u32::MAX).await?;
    if !arrived {
        if !send_packet(node, SMALL_PACKET).await?.0 {
            return Ok(
                subject.skipped("the node accepts connections, but its agent does not respond")
            );
        }
        // The node's agent may only have been busy during the first probe.
        arrived = send_packet(node, u32::MAX).await?.0;
    }
    if !arrived {
        let mut largest = SMALL_PACKET;
        for size in COMMON_MTUS.into_iter().filter(|size| *size < negotiated) {
            if !send_packet(node, size).await?.0 {
                break;
            }
            largest = size;
        }
        return Ok(subject.failed(
            format!(
                "packets of {negotiated} bytes to this node are lost, but packets of {largest} \
                 bytes arrive"
            ),
            &format!(
                "raise the MTU of the switches and tunnels between the nodes, or set mtu: \
                 {largest} in machine.network.interfaces on all nodes"
            ),
        ));
    }
    // A router reports a smaller MTU to the sender, but a switch or a NIC only drops the packet.
    let is_on_link =
        interfaces::host_interface_addresses().any(|(_, network)| network.contains(&node.ip()));
    Ok(if is_on_link && negotiated < own_mtu {
        subject.warning(
            format!(
                "this machine's MTU is {own_mtu}, but the node accepts TCP packets of only \
                 {negotiated} bytes: unless the network clamps the MSS, the MTUs differ and large \
                 tunnel packets are lost"
            ),
            "set the same mtu in machine.network.interfaces on all nodes; machinectl host network \
             shows each link's MTU",
        )
    } else {
        subject.ok(format!("packets of {negotiated} bytes arrive"))
    })
}

/// Sends one packet of at most `size` bytes on a new connection, and returns whether the node reacted.
async fn send_packet(node: SocketAddr, size: u32) -> Result<(bool, PathSizes), ProbeError> {
    let mut stream = connect(node).await?;
    let header_bytes = TIMESTAMP_BYTES + if node.is_ipv4() { 40 } else { 60 };
    let segment_bytes = |stream: &TcpStream| getsockopt(stream, TcpMaxSeg).map_err(io::Error::from);
    let own_mtu = match node {
        SocketAddr::V4(_) => rustix::net::sockopt::ip_mtu(&stream),
        SocketAddr::V6(_) => rustix::net::sockopt::ipv6_mtu(&stream),
    };
    let own_mtu = own_mtu.map_err(io::Error::from)?;
    let payload = segment_bytes(&stream)?.min(size - header_bytes);
    stream.write_all(&vec![0; payload as usize]).await?;
    // A TLS alert, the end of the stream and a reset all show that the segment arrived.
    let arrived = timeout(REACTION_TIMEOUT, stream.read_u8()).await.is_ok();
    // The segment size has shrunk if a router reported a smaller MTU.
    let negotiated = own_mtu.min(segment_bytes(&stream)? + header_bytes);
    Ok((
        arrived,
        PathSizes {
            own_mtu,
            negotiated,
        },
    ))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::testing::space::NetNamespace;

    #[test]
    fn narrow_switch_port_and_unequal_mtus_are_named_over_ipv4_and_ipv6() {
        let [switch, here, there] = [(); 3].map(|()| NetNamespace::new());
        switch.ip("link add br0 up type bridge mcast_snooping 0");
        for (port, node, addresses) in [
            ("p1", &here, ["192.0.2.1/24", "fd00::1/64"]),
            ("p2", &there, ["192.0.2.2/24", "fd00::2/64"]),
        ] {
            switch.connect_veth(port, ["198.51.100.1/32", "fd01::1/128"], node, addresses);
            switch.ip(&format!("link set {port} master br0"));
        }
        let listener =
            there.run(|| std::net::TcpListener::bind(("::", machined_proto::PORT)).unwrap());
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                std::thread::spawn(move || client.read_exact(&mut [0]));
            }
        });
        let expect = |result: &str, message: &str| {
            let checks = here.block_on(async || {
                join_all(["192.0.2.2", "fd00::2"].map(|ip| check_path(ip.parse().unwrap()))).await
            });
            assert!(
                checks
                    .iter()
                    .all(|check| check.result == result && check.message.contains(message)),
                "{checks:?}"
            );
        };
        expect("ok", "packets of 1500 bytes arrive");
        switch.ip("link set p1 mtu 1400");
        expect(
            "failed",
            "1500 bytes to this node are lost, but packets of 1400 bytes arrive",
        );
        there.ip("link set en0 mtu 1300");
        expect(
            "warning",
            "MTU is 1500, but the node accepts TCP packets of only 1300 bytes",
        );
    }
}
