//! The metrics of the pod network's WireGuard tunnel. A peer has only one series, because a cluster's
//! total grows with the square of its size.

use machined_proto::v1::HostTunnel;

use super::encoding::{encode, gauge, number, seconds};

/// Renders the tunnel's metrics without the end marker, to precede the text of [`super::render`].
pub fn render_tunnel(tunnel: &HostTunnel) -> String {
    let counts = [("connected", true), ("disconnected", false)].map(|(state, connected)| {
        let peers = tunnel
            .peers
            .iter()
            .filter(|peer| peer.connected == connected);
        (
            vec![("state", state.to_owned())],
            number(peers.count() as u64),
        )
    });
    let handshakes = tunnel.peers.iter().map(|peer| {
        let name = if peer.node.is_empty() {
            &peer.public_key
        } else {
            &peer.node
        };
        (
            vec![("peer", name.clone())],
            seconds(peer.last_handshake_ms.unwrap_or(0)),
        )
    });
    let text = encode(vec![
        gauge(
            "machined_tunnel_peers",
            "Number of WireGuard peers, by whether they have a recent handshake.",
            counts.to_vec(),
        ),
        gauge(
            "machined_tunnel_peer_handshake_seconds",
            "Unix time of the last WireGuard handshake with a peer, or 0.",
            handshakes.collect(),
        ),
    ]);
    text.trim_end_matches("# EOF\n").to_owned()
}

#[cfg(test)]
mod tests {
    use machined_proto::v1::HostTunnelPeer;

    use super::*;

    #[test]
    fn peers_are_counted_by_state_and_unnamed_peers_have_distinct_labels() {
        let peers = [("w1", "a=", Some(7000)), ("", "b=", None), ("", "c=", None)];
        let peers = peers.map(|(node, key, last_handshake_ms)| HostTunnelPeer {
            node: node.to_owned(),
            public_key: key.to_owned(),
            connected: last_handshake_ms.is_some(),
            last_handshake_ms,
            ..HostTunnelPeer::default()
        });
        let text = render_tunnel(&HostTunnel {
            peers: peers.into(),
            ..HostTunnel::default()
        });
        for line in [
            r#"machined_tunnel_peers{state="connected"} 1"#,
            r#"machined_tunnel_peers{state="disconnected"} 2"#,
            r#"machined_tunnel_peer_handshake_seconds{peer="w1"} 7"#,
            r#"machined_tunnel_peer_handshake_seconds{peer="b="} 0"#,
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert!(!text.contains("# EOF"), "{text}");
    }
}
