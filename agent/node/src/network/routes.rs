//! Reads and sets the kernel's routes to the pod subnets of other nodes, over netlink.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::PodRoute;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::{Error, Handle, RouteMessageBuilder, new_connection};

use crate::NodeError;

/// The route protocol number that marks the agent's routes. Neither the kernel (rtnetlink.h) nor
/// iproute2 assigns it to a routing daemon.
pub(super) const AGENT_PROTOCOL: RouteProtocol = RouteProtocol::Other(77);

/// A failed request to the kernel's routing netlink interface.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NetlinkError {
    #[error("cannot open a netlink socket: {error}")]
    Connect { error: std::io::Error },
    #[error("{}", describe_netlink_error(.0))]
    Request(Box<Error>),
    #[error(transparent)]
    InvalidRoute(Box<dyn std::error::Error + Send + Sync>),
}

/// Returns the agent's IPv4 and IPv6 routes in the main table.
pub async fn observe_pod_routes() -> Probe<Vec<PodRoute>> {
    match list_routes().await {
        Ok(table) => Probe::Seen(table.pod_routes),
        Err(why) => Probe::Unreadable(why.to_string()),
    }
}

/// The parts of the kernel's routing tables that the pod network depends on.
#[derive(Default)]
pub(crate) struct RoutingTable {
    pub(crate) pod_routes: Vec<PodRoute>,
    /// The destinations of other routes that have no gateway.
    pub(crate) on_link_subnets: Vec<IpNet>,
}

/// Reads the agent's routes and the on-link subnets from one dump per IP family.
pub(crate) async fn observe_routing_table() -> Probe<RoutingTable> {
    match list_routes().await {
        Ok(table) => Probe::Seen(table),
        Err(why) => Probe::Unreadable(why.to_string()),
    }
}

async fn list_routes() -> Result<RoutingTable, NetlinkError> {
    let handle = connect_netlink()?;
    let mut found = RoutingTable::default();
    for message in [
        RouteMessageBuilder::<Ipv4Addr>::new().build(),
        RouteMessageBuilder::<Ipv6Addr>::new().build(),
    ] {
        let mut routes = handle.route().get(message).execute();
        while let Some(message) = routes.try_next().await? {
            found.pod_routes.extend(parse_agent_route(&message));
            found.on_link_subnets.extend(parse_on_link_subnet(&message));
        }
    }
    Ok(found)
}

/// Adds or replaces the routes in `add`, and deletes those in `remove`. A rejected route does not
/// stop the others, and a route that is already in the desired state is not an error.
pub async fn update_pod_routes(add: &[PodRoute], remove: &[PodRoute]) -> Result<(), NodeError> {
    let fail = |object: String, error: NetlinkError| NodeError::Route {
        object,
        why: error.to_string(),
    };
    let handle = connect_netlink().map_err(|why| fail("to other nodes' pods".to_owned(), why))?;
    let mut result = Ok(());
    for route in add {
        let done = async {
            let message = route_message(route)?;
            let request = handle.route().add(message).replace();
            request.execute().await.map_err(NetlinkError::from)
        };
        if let Err(why) = done.await {
            result = Err(fail(format!("to {} via {}", route.to, route.via), why));
        }
    }
    for route in remove {
        let done = async {
            let message = route_message(route)?;
            match handle.route().del(message).execute().await {
                Err(Error::NetlinkError(e)) if e.raw_code() == -NO_SUCH_ROUTE => Ok(()),
                done => done.map_err(NetlinkError::from),
            }
        };
        if let Err(why) = done.await {
            result = Err(fail(format!("to {} (deleting it)", route.to), why));
        }
    }
    result
}

/// `ESRCH`, which the kernel returns for a route that does not exist.
const NO_SUCH_ROUTE: i32 = 3;

// Opens a route netlink connection. The connection's task ends when the handle is dropped.
pub(crate) fn connect_netlink() -> Result<Handle, NetlinkError> {
    let (connection, handle, _) =
        new_connection().map_err(|error| NetlinkError::Connect { error })?;
    tokio::spawn(connection);
    Ok(handle)
}

fn route_message(route: &PodRoute) -> Result<RouteMessage, NetlinkError> {
    let builder = RouteMessageBuilder::<IpAddr>::new()
        .protocol(AGENT_PROTOCOL)
        .destination_prefix(route.to.network(), route.to.prefix_len())
        .and_then(|builder| builder.gateway(route.via))
        .map_err(|e| NetlinkError::InvalidRoute(e.into()))?;
    Ok(builder.build())
}

fn parse_on_link_subnet(message: &RouteMessage) -> Option<IpNet> {
    let header = &message.header;
    if header.protocol == AGENT_PROTOCOL
        || !matches!(header.kind, RouteType::Unicast | RouteType::Local)
    {
        return None;
    }
    // A default route has no destination attribute.
    let mut destination = match header.address_family {
        AddressFamily::Inet6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => destination = IpAddr::V4(*ip),
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => destination = IpAddr::V6(*ip),
            RouteAttribute::Gateway(_) | RouteAttribute::Via(_) | RouteAttribute::MultiPath(_) => {
                return None;
            }
            _ => {}
        }
    }
    IpNet::new(destination, header.destination_prefix_length).ok()
}

fn parse_agent_route(message: &RouteMessage) -> Option<PodRoute> {
    let to = agent_route_destination(message)?;
    let via = message
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            RouteAttribute::Gateway(address) => to_ip(address),
            _ => None,
        })?;
    Some(PodRoute { to, via })
}

/// Returns the destination of a route, or `None` unless the agent has created the route.
pub(super) fn agent_route_destination(message: &RouteMessage) -> Option<IpNet> {
    let header = &message.header;
    if header.protocol != AGENT_PROTOCOL || header.table != RouteHeader::RT_TABLE_MAIN {
        return None;
    }
    let to = message
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            RouteAttribute::Destination(address) => to_ip(address),
            _ => None,
        })?;
    IpNet::new(to, header.destination_prefix_length).ok()
}

fn to_ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(v4) => Some(IpAddr::V4(*v4)),
        RouteAddress::Inet6(v6) => Some(IpAddr::V6(*v6)),
        _ => None,
    }
}

fn describe_netlink_error(error: &Error) -> String {
    match error {
        Error::NetlinkError(message) => message.to_io().to_string(),
        other => other.to_string(),
    }
}

impl From<Error> for NetlinkError {
    fn from(error: Error) -> Self {
        Self::Request(Box::new(error))
    }
}

#[cfg(test)]
mod tests;
