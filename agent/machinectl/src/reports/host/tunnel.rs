//! Adds the pod network's WireGuard peers to the report of `host network`.

use std::time::Duration;

use machine_plan::network::tunnel::TUNNEL_DEVICE;
use machined_proto::v1::{GetHostNetworkResponse, GetHostTunnelRequest, HostTunnel};

use super::text::{escape, size, table};
use super::{HostReport, call, network};
use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::output::pluralize;
use crate::time::format_duration;

/// Queries the tunnel if the machine has the tunnel's link.
pub(super) async fn fetch(
    connection: &ApiConnection,
    response: &GetHostNetworkResponse,
) -> Result<Option<HostTunnel>, Failure> {
    if !response.links.iter().any(|link| link.name == TUNNEL_DEVICE) {
        return Ok(None);
    }
    let mut client = connection.tunnel_client();
    let request = Box::pin(client.get_host_tunnel(GetHostTunnelRequest {}));
    Ok(call(connection, "host network", request).await?.tunnel)
}

/// Builds the report. The links and routes are listed even if the peers are unavailable.
pub(super) fn report(
    mut response: GetHostNetworkResponse,
    tunnel: Result<Option<HostTunnel>, Failure>,
    all: bool,
) -> HostReport {
    if let Err(failure) = &tunnel {
        response.warnings.push(format!(
            "cannot read the WireGuard peers: {}",
            failure.message
        ));
    }
    let mut report = HostReport::new(response, |response| network::format_network(response, all));
    if let Ok(Some(tunnel)) = tunnel {
        report.value["tunnel"] = serde_json::json!(tunnel);
        report.text.push('\n');
        report.text.push_str(&format_tunnel(&tunnel));
    }
    report
}

fn format_tunnel(tunnel: &HostTunnel) -> String {
    let summary = format!(
        "WireGuard tunnel {}: UDP port {}, {}, {} of {} connected\n",
        escape(&tunnel.link),
        tunnel.listen_port,
        match tunnel.public_key.as_str() {
            "" => "no key".to_owned(),
            key => format!("public key {}", escape(key)),
        },
        tunnel.peers.iter().filter(|peer| peer.connected).count(),
        pluralize(tunnel.peers.len(), "peer"),
    );
    if tunnel.peers.is_empty() {
        return summary;
    }
    let rows = tunnel.peers.iter().map(|peer| {
        let state = if peer.connected {
            "connected"
        } else {
            "disconnected"
        };
        [
            peer.node.clone(),
            state.to_owned(),
            match peer.handshake_age_seconds {
                Some(age) => format!("{} ago", format_duration(Duration::from_secs(age))),
                None => "never".to_owned(),
            },
            peer.endpoint.clone(),
            peer.allowed_ips.join(" "),
            size(peer.rx_bytes),
            size(peer.tx_bytes),
            peer.public_key.clone(),
        ]
    });
    let header = [
        "PEER",
        "STATE",
        "HANDSHAKE",
        "ENDPOINT",
        "POD SUBNETS",
        "RECEIVED",
        "SENT",
        "PUBLIC KEY",
    ];
    format!("{summary}{}", table(header, rows))
}

#[cfg(test)]
mod tests {
    use machined_proto::v1::HostTunnelPeer;

    use super::*;

    #[test]
    fn report_is_unchanged_without_a_tunnel_and_a_failed_query_is_a_warning() {
        for (tunnel, warnings) in [(Ok(None), 0), (Err(Failure::failed("refused")), 1)] {
            let response = GetHostNetworkResponse::default();
            let expected = network::format_network(&response, false);
            let report = report(response, tunnel, false);
            assert_eq!(report.text, expected);
            assert_eq!(report.value.get("tunnel"), None);
            assert_eq!(report.warnings().count(), warnings);
        }
    }

    #[test]
    fn peers_and_handshakes_appear_in_text_and_json() {
        let peers = [("w1", Some(65)), ("w2", None)].map(|(node, age)| HostTunnelPeer {
            node: node.to_owned(),
            connected: age.is_some(),
            handshake_age_seconds: age,
            ..HostTunnelPeer::default()
        });
        let tunnel = HostTunnel {
            peers: peers.into(),
            ..HostTunnel::default()
        };
        let report = report(GetHostNetworkResponse::default(), Ok(Some(tunnel)), false);
        let text = report.text.split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in [
            "1 of 2 peers connected",
            "w1 connected 1m05s ago",
            "w2 disconnected never",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(
            report.value["tunnel"]["peers"][0]["handshakeAgeSeconds"],
            65
        );
    }
}
