//! Reports the pod network's WireGuard peers and their handshakes.

use std::collections::BTreeMap;

use machine_plan::network::tunnel::TUNNEL_DEVICE;
use machine_plan::reconcile::observed::ObservedPeerNode;
use machined_proto::v1::{HostTunnel, HostTunnelPeer};

use crate::network::tunnel::{self, WireGuardPeerStatus, WireGuardStatus};
use crate::time::now_ms;

/// Reads the tunnel from the kernel, and names its peers after `nodes`. Returns `None` if the machine
/// has no tunnel.
pub async fn read_tunnel(nodes: &[ObservedPeerNode]) -> anyhow::Result<Option<HostTunnel>> {
    let status = tunnel::read_status().await?;
    Ok(status.map(|status| to_proto(&status, nodes, now_ms() / 1000)))
}

fn to_proto(status: &WireGuardStatus, nodes: &[ObservedPeerNode], now: i64) -> HostTunnel {
    // A node can publish another node's key, so a pod subnet must match too.
    let mut names = BTreeMap::new();
    for node in nodes {
        for subnet in &node.pod_cidrs {
            names.insert(
                (node.tunnel_key.valid(), subnet.trunc()),
                node.name.as_str(),
            );
        }
    }
    let describe = |status: &WireGuardPeerStatus| {
        let peer = &status.peer;
        let name = peer
            .allowed_ips
            .iter()
            .find_map(|subnet| names.get(&(Some(peer.public_key), *subnet)).copied());
        HostTunnelPeer {
            node: name.unwrap_or_default().to_owned(),
            public_key: peer.public_key.to_string(),
            endpoint: peer
                .endpoint
                .map(|endpoint| endpoint.to_string())
                .unwrap_or_default(),
            allowed_ips: peer.allowed_ips.iter().map(ToString::to_string).collect(),
            connected: peer.has_recent_handshake(now),
            last_handshake_ms: peer.last_handshake.map(|time| time.saturating_mul(1000)),
            handshake_age_seconds: peer
                .last_handshake
                .map(|time| now.saturating_sub(time).max(0).unsigned_abs()),
            rx_bytes: status.rx_bytes,
            tx_bytes: status.tx_bytes,
        }
    };
    let mut peers: Vec<_> = status.peers.values().map(describe).collect();
    peers.sort_by(|a, b| (&a.node, &a.endpoint).cmp(&(&b.node, &b.endpoint)));
    HostTunnel {
        link: TUNNEL_DEVICE.to_owned(),
        public_key: status
            .public_key
            .map(|key| key.to_string())
            .unwrap_or_default(),
        listen_port: status.listen_port.into(),
        peers,
    }
}

#[cfg(test)]
mod tests {
    use machine_plan::network::tunnel::{ObservedTunnelPeer, PublishedTunnelKey, TunnelPublicKey};

    use super::*;

    #[test]
    fn peer_is_named_after_the_node_with_its_key_and_subnet_and_is_listed_without_nodes() {
        let public_key = TunnelPublicKey([1; 32]);
        let nodes = [("w1", "10.244.1.0/24"), ("clone", "10.244.2.0/24")].map(|(name, subnet)| {
            ObservedPeerNode {
                name: name.to_owned(),
                pod_cidrs: vec![subnet.parse().unwrap()],
                tunnel_key: PublishedTunnelKey::Valid(public_key),
                ..ObservedPeerNode::default()
            }
        });
        let peer = ObservedTunnelPeer {
            public_key,
            endpoint: None,
            allowed_ips: nodes[0].pod_cidrs.clone(),
            last_handshake: Some(1000),
        };
        let mut status = WireGuardStatus::default();
        status.peers.insert(
            public_key,
            WireGuardPeerStatus {
                peer,
                rx_bytes: 0,
                tx_bytes: 0,
            },
        );
        for (nodes, now, expected) in [
            (&nodes[..], 1030, ("w1", true, Some(30))),
            (&nodes[..], 990, ("w1", true, Some(0))),
            (&nodes[..0], 2000, ("", false, Some(1000))),
        ] {
            let peer = to_proto(&status, nodes, now).peers.remove(0);
            assert_eq!(
                (
                    peer.node.as_str(),
                    peer.connected,
                    peer.handshake_age_seconds
                ),
                expected
            );
        }
    }
}
