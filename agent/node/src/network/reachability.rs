//! Checks whether this machine can reach its default gateways and other control planes.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourState};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use tokio::net::{TcpStream, UdpSocket};

use crate::ledger::{Ledger, Witnesses};
use crate::network::interfaces;
use crate::network::routes::{connect, why};

/// How long to wait for a gateway. It responds within milliseconds, but the kernel probes a known
/// neighbor only 5 s after a packet is sent to it.
const ANSWERS: Duration = Duration::from_secs(8);

/// The timeout for connecting to a control plane's machine API.
const CONNECTS: Duration = Duration::from_secs(4);

const ASKED_EVERY: Duration = Duration::from_millis(250);

/// The UDP discard port. Nothing needs to listen on it: sending a packet only makes the kernel
/// resolve the gateway's hardware address.
const DISCARD: u16 = 9;

/// Probes the default gateways and the other control planes, and returns which of them respond.
pub async fn witnesses(ledger: &Ledger) -> Witnesses {
    let (gateways, control_plane) = tokio::join!(gateways(), control_plane_answers(ledger));
    Witnesses {
        control_plane,
        ..gateways
    }
}

async fn control_plane_answers(ledger: &Ledger) -> bool {
    let own = interfaces::addresses();
    let mut known = ledger.control_planes();
    if let Some(entry) = ledger.current() {
        known.extend(entry.bundle.config.control_planes());
    }
    known.retain(|ip| !own.contains(ip));
    known.sort();
    known.dedup();
    let asked = known.into_iter().map(|ip| async move {
        let connected = TcpStream::connect((ip, machined_proto::PORT));
        matches!(tokio::time::timeout(CONNECTS, connected).await, Ok(Ok(_)))
    });
    join_all(asked).await.contains(&true)
}

/// Returns the address families in which a default gateway responds to ARP or neighbor discovery.
pub async fn gateways() -> Witnesses {
    match ask_gateways().await {
        Ok((ipv4, ipv6)) => Witnesses {
            ipv4,
            ipv6,
            control_plane: false,
        },
        Err(error) => {
            tracing::warn!("cannot check whether the default gateways respond: {error}");
            Witnesses::default()
        }
    }
}

async fn ask_gateways() -> Result<(bool, bool), String> {
    let handle = connect()?;
    let mut gateways = Vec::new();
    for message in [
        RouteMessageBuilder::<std::net::Ipv4Addr>::new().build(),
        RouteMessageBuilder::<std::net::Ipv6Addr>::new().build(),
    ] {
        let mut routes = handle.route().get(message).execute();
        while let Some(route) = routes.try_next().await.map_err(|e| why(&e))? {
            gateways.extend(gateway(&route));
        }
    }
    let began = Instant::now();
    let mut answers = (false, false);
    // Repeat until one gateway of each address family has responded.
    while !gateways.is_empty() && began.elapsed() < ANSWERS {
        for gateway in &gateways {
            ask(*gateway).await;
        }
        tokio::time::sleep(ASKED_EVERY).await;
        let mut neighbours = handle.neighbours().get().execute();
        while let Some(neighbour) = neighbours.try_next().await.map_err(|e| why(&e))? {
            let heard = matches!(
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
            if heard && gateways.iter().any(|gateway| Some(gateway.ip()) == ip) {
                answers.0 |= ip.is_some_and(|ip| ip.is_ipv4());
                answers.1 |= ip.is_some_and(|ip| ip.is_ipv6());
            }
        }
        let (ipv4, ipv6) = answers;
        gateways.retain(|gateway| !(gateway.is_ipv4() && ipv4 || gateway.is_ipv6() && ipv6));
    }
    Ok(answers)
}

/// Returns the route's gateway if the route is a default route.
fn gateway(route: &RouteMessage) -> Option<SocketAddr> {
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
    Some(match via {
        // The scope ID is needed for a link-local gateway.
        IpAddr::V6(ip) => SocketAddr::V6(SocketAddrV6::new(ip, DISCARD, 0, link)),
        IpAddr::V4(_) => SocketAddr::new(via, DISCARD),
    })
}

async fn ask(gateway: SocketAddr) {
    let any = match gateway {
        SocketAddr::V4(_) => "0.0.0.0:0",
        SocketAddr::V6(_) => "[::]:0",
    };
    if let Ok(socket) = UdpSocket::bind(any).await {
        // A failed send shows up as a gateway that does not respond.
        let _ = socket.send_to(&[], gateway).await;
    }
}
