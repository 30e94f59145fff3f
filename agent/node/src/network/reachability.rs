//! Checks whether this machine can reach its default gateways and other control planes.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourState};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use tokio::net::{TcpStream, UdpSocket};

use crate::ledger::{Ledger, RespondingPeers};
use crate::network::interfaces;
use crate::network::routes::{NetlinkError, connect_netlink};

/// How long to wait for a gateway. It responds within milliseconds, but the kernel probes a known
/// neighbor only 5 s after a packet is sent to it.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(8);

/// The timeout for connecting to a control plane's machine API.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The UDP discard port. Nothing needs to listen on it: sending a packet only makes the kernel
/// resolve the gateway's hardware address.
const DISCARD_PORT: u16 = 9;

/// Probes the default gateways and the other control planes, and returns which of them respond.
pub async fn probe_gateways_and_control_planes(ledger: &Ledger) -> RespondingPeers {
    let (gateways, control_plane) =
        tokio::join!(probe_gateways(), any_control_plane_responds(ledger));
    RespondingPeers {
        control_plane,
        ..gateways
    }
}

async fn any_control_plane_responds(ledger: &Ledger) -> bool {
    let own_addresses = interfaces::host_addresses();
    let mut control_planes = ledger.control_plane_addresses();
    if let Some(entry) = ledger.active_config() {
        control_planes.extend(entry.bundle.config.control_plane_addresses());
    }
    control_planes.retain(|ip| !own_addresses.contains(ip));
    control_planes.sort();
    control_planes.dedup();
    let probes = control_planes.into_iter().map(|ip| async move {
        let connected = TcpStream::connect((ip, machined_proto::PORT));
        matches!(
            tokio::time::timeout(CONNECT_TIMEOUT, connected).await,
            Ok(Ok(_))
        )
    });
    join_all(probes).await.contains(&true)
}

/// Returns the address families in which a default gateway responds to ARP or neighbor discovery.
pub async fn probe_gateways() -> RespondingPeers {
    match resolve_gateways().await {
        Ok((ipv4, ipv6)) => RespondingPeers {
            ipv4,
            ipv6,
            control_plane: false,
        },
        Err(error) => {
            tracing::warn!("cannot check whether the default gateways respond: {error}");
            RespondingPeers::default()
        }
    }
}

async fn resolve_gateways() -> Result<(bool, bool), NetlinkError> {
    let handle = connect_netlink()?;
    let mut gateways = Vec::new();
    for message in [
        RouteMessageBuilder::<std::net::Ipv4Addr>::new().build(),
        RouteMessageBuilder::<std::net::Ipv6Addr>::new().build(),
    ] {
        let mut routes = handle.route().get(message).execute();
        while let Some(route) = routes.try_next().await? {
            gateways.extend(default_gateway(&route));
        }
    }
    // One gateway of each address family is enough.
    let responding = responding_gateways(gateways, |a, b| a.is_ipv4() == b.is_ipv4()).await?;
    Ok((
        responding.iter().any(IpAddr::is_ipv4),
        responding.iter().any(IpAddr::is_ipv6),
    ))
}

/// Returns the gateways that respond to ARP or neighbor discovery. A gateway is no longer probed once
/// `is_covered(gateway, responding)` holds for a responding gateway.
pub(crate) async fn responding_gateways(
    mut gateways: Vec<SocketAddr>,
    is_covered: fn(IpAddr, IpAddr) -> bool,
) -> Result<Vec<IpAddr>, NetlinkError> {
    let (handle, started) = (connect_netlink()?, Instant::now());
    let mut responded = Vec::new();
    while !gateways.is_empty() && started.elapsed() < GATEWAY_TIMEOUT {
        for gateway in &gateways {
            send_probe(*gateway).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut neighbours = handle.neighbours().get().execute();
        while let Some(neighbour) = neighbours.try_next().await? {
            let is_reachable = matches!(
                neighbour.header.state,
                NeighbourState::Reachable | NeighbourState::Permanent
            );
            let ip = neighbour
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => {
                        Some(IpAddr::V4(*ip))
                    }
                    NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => {
                        Some(IpAddr::V6(*ip))
                    }
                    _ => None,
                });
            if is_reachable && gateways.iter().any(|gateway| Some(gateway.ip()) == ip) {
                responded.extend(ip);
            }
        }
        gateways.retain(|gateway| !responded.iter().any(|ip| is_covered(gateway.ip(), *ip)));
    }
    Ok(responded)
}

/// Returns the route's gateway if the route is a default route.
fn default_gateway(route: &RouteMessage) -> Option<SocketAddr> {
    let (mut via, mut link) = (None, 0);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Gateway(RouteAddress::Inet(ip)) => via = Some(IpAddr::V4(*ip)),
            RouteAttribute::Gateway(RouteAddress::Inet6(ip)) => via = Some(IpAddr::V6(*ip)),
            RouteAttribute::Oif(index) => link = *index,
            _ => {}
        }
    }
    let via = via.filter(|_| route.header.destination_prefix_length == 0)?;
    Some(probe_address(via, link))
}

/// Returns the address to which probes are sent for a gateway on the link with this index.
pub(crate) fn probe_address(via: IpAddr, link: u32) -> SocketAddr {
    match via {
        // The scope ID is needed for a link-local gateway.
        IpAddr::V6(ip) => SocketAddr::V6(SocketAddrV6::new(ip, DISCARD_PORT, 0, link)),
        IpAddr::V4(_) => SocketAddr::new(via, DISCARD_PORT),
    }
}

async fn send_probe(gateway: SocketAddr) {
    let any = match gateway {
        SocketAddr::V4(_) => "0.0.0.0:0",
        SocketAddr::V6(_) => "[::]:0",
    };
    if let Ok(socket) = UdpSocket::bind(any).await {
        // A failed send shows up as a gateway that does not respond.
        let _ = socket.send_to(&[], gateway).await;
    }
}
