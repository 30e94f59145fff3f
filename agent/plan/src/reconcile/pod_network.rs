//! Decides how the built-in pod network reaches each other node: through the tunnel, by a direct
//! route, or not at all. The `routes` stage applies the result, and the agent reports its problems.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::network::address::is_routable_unicast;
use crate::network::tunnel::{
    ObservedTunnel, PublishedTunnelKey, TUNNEL_KEY_ANNOTATION, TUNNEL_PORT, TunnelPeer,
    TunnelPublicKey,
};
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedNode, ObservedPeerNode, ObservedState, PodRoute};

/// The desired paths to the pods of all other nodes.
#[derive(Debug, Default)]
pub struct PodNetworkPaths<'a> {
    /// The unencrypted routes, sorted. They are more specific than the route into the tunnel.
    pub direct_routes: Vec<PodRoute>,
    /// The WireGuard peers, each with the name of its node.
    pub tunnel_peers: BTreeMap<TunnelPublicKey, (&'a str, TunnelPeer)>,
    /// The problems, each with the name of the affected node, oldest node first.
    pub problems: Vec<(&'a str, PeerProblem<'a>)>,
}

/// A problem with the path to another node's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerProblem<'a> {
    /// The node needs a direct route, but this address is in none of this machine's subnets.
    Unroutable(IpAddr),
    /// This machine uses the tunnel, but has a direct route to the node.
    Unencrypted,
    /// The node has a key, but no WireGuard session with this machine.
    NoHandshake,
    /// The node has a key, but no address that this machine can use as its endpoint.
    NoEndpoint,
    /// The node's pod subnet overlaps that of `owner`, which keeps the subnet.
    SubnetConflict { subnet: IpNet, owner: &'a str },
    /// The node has published the same key as `owner`, which keeps the key.
    DuplicateKey { owner: &'a str },
    /// The node's annotation is not a WireGuard key.
    InvalidKey,
}

/// Computes the paths at `now`, in Unix seconds. Returns `None` if the Nodes or the kernel's routes
/// are unknown, in which case the existing paths must stay.
pub fn pod_network_paths<'a>(
    desired: &'a DesiredState,
    observed: &'a ObservedState,
    now: i64,
) -> Option<PodNetworkPaths<'a>> {
    if !desired.uses_built_in_network() {
        return Some(PodNetworkPaths::default());
    }
    let (node, tunnel) = (observed.kube.node.seen(), observed.host.tunnel.seen());
    let mut resolver = PathResolver {
        desired,
        tunnel,
        on_link_subnets: observed.host.on_link_subnets.as_deref(),
        now,
        is_key_published: node
            .is_some_and(|node| published_key(node) != PublishedTunnelKey::Missing),
        current_routes: observed.host.routes.seen()?.iter().collect(),
        subnet_owners: BTreeMap::new(),
        paths: PodNetworkPaths::default(),
    };
    resolver.current_routes.sort_unstable();
    // The local pods stay reachable even if an older Node claims their subnet.
    if let Some(node) = node {
        resolver.claim_subnets(&desired.hostname, &node.pod_cidrs);
    }
    let peers = observed.kube.peers.seen()?.iter();
    let mut peers: Vec<&ObservedPeerNode> =
        peers.filter(|peer| peer.name != desired.hostname).collect();
    peers.sort_unstable_by_key(|&peer| (peer.registered, peer.name.as_str()));
    for peer in peers {
        resolver.add_node(peer);
    }
    resolver.paths.direct_routes.sort_unstable();
    Some(resolver.paths)
}

/// Returns the tunnel key in the annotation of this machine's Node.
pub(crate) fn published_key(node: &ObservedNode) -> PublishedTunnelKey {
    let annotation = node.annotations.get(TUNNEL_KEY_ANNOTATION);
    PublishedTunnelKey::from_annotation(annotation.map(String::as_str))
}

/// Whether an address is IPv6, and its bits. Such keys compare much faster than an `IpAddr`.
type AddressKey = (bool, u128);

/// Returns the first and the last address of a subnet that has no host bits set.
fn address_range(subnet: IpNet) -> (AddressKey, AddressKey) {
    let (is_ipv6, first) = match subnet.addr() {
        IpAddr::V4(ip) => (false, u128::from(ip.to_bits())),
        IpAddr::V6(ip) => (true, ip.to_bits()),
    };
    let host_bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    let host_mask = u128::MAX.checked_shr(u128::BITS - host_bits).unwrap_or(0);
    ((is_ipv6, first), (is_ipv6, first | host_mask))
}

/// Collects the paths node by node. In a conflict, the node that was added first wins.
struct PathResolver<'a> {
    desired: &'a DesiredState,
    tunnel: Option<&'a ObservedTunnel>,
    on_link_subnets: Option<&'a [IpNet]>,
    now: i64,
    /// Whether other nodes expect this node to use the tunnel.
    is_key_published: bool,
    /// The kernel's direct routes, sorted.
    current_routes: Vec<&'a PodRoute>,
    /// The last address and the node of each accepted subnet, by the subnet's first address.
    subnet_owners: BTreeMap<AddressKey, (AddressKey, &'a str)>,
    paths: PodNetworkPaths<'a>,
}

impl<'a> PathResolver<'a> {
    fn add_node(&mut self, peer: &'a ObservedPeerNode) {
        let subnets = self.claim_subnets(&peer.name, &peer.pod_cidrs);
        if subnets.is_empty() {
            return;
        }
        let key = if self.desired.config.uses_pod_tunnel() {
            peer.tunnel_key
        } else {
            PublishedTunnelKey::Missing
        };
        // A node with an unusable key gets no direct route: its traffic is dropped, not sent in clear text.
        let problem = match key {
            PublishedTunnelKey::Missing => self.add_direct_routes(peer, &subnets),
            PublishedTunnelKey::Invalid => Some(PeerProblem::InvalidKey),
            PublishedTunnelKey::Valid(key) => {
                let unencrypted = self.keep_direct_routes_until_published(peer, &subnets);
                let problem = self.add_tunnel_peer(peer, key, subnets);
                unencrypted.or(problem)
            }
        };
        if let Some(problem) = problem {
            self.paths.problems.push((peer.name.as_str(), problem));
        }
    }

    /// Returns the subnets that the node may have. A node can register with any subnet, and must not
    /// attract traffic for another node's pods or for addresses outside the pod range.
    fn claim_subnets(&mut self, name: &'a str, claimed: &[IpNet]) -> Vec<IpNet> {
        let mut accepted = Vec::new();
        for subnet in claimed.iter().map(IpNet::trunc) {
            if !self
                .desired
                .pod_subnets()
                .iter()
                .any(|range| range.contains(&subnet))
            {
                continue;
            }
            let (first, last) = address_range(subnet);
            // Accepted subnets are disjoint, so it is enough to check the nearest.
            let nearest = self
                .subnet_owners
                .range(..=last)
                .next_back()
                .map(|(_, entry)| *entry);
            if let Some((_, owner)) = nearest.filter(|(end, _)| *end >= first) {
                self.paths
                    .problems
                    .push((name, PeerProblem::SubnetConflict { subnet, owner }));
            } else {
                self.subnet_owners.insert(first, (last, name));
                accepted.push(subnet);
            }
        }
        accepted
    }

    fn add_direct_routes(
        &mut self,
        peer: &ObservedPeerNode,
        subnets: &[IpNet],
    ) -> Option<PeerProblem<'a>> {
        let uses_tunnel = self.desired.config.uses_pod_tunnel();
        let mut problem = uses_tunnel.then_some(PeerProblem::Unencrypted);
        for route in subnets.iter().filter_map(|to| direct_route(peer, *to)) {
            let is_on_link = self
                .on_link_subnets
                .is_none_or(|all| all.iter().any(|subnet| subnet.contains(&route.via)));
            // The kernel would refuse any other route. The failed stage would then stop the very config
            // change that switches the tunnel on.
            if is_on_link || self.has_route(&route) {
                self.paths.direct_routes.push(route);
            } else {
                problem = Some(PeerProblem::Unroutable(route.via));
            }
        }
        problem
    }

    /// Keeps the existing direct routes while the other node cannot know this node's key. Never adds a
    /// route, so a new or rebooted node sends no clear text to a node that has a key.
    fn keep_direct_routes_until_published(
        &mut self,
        peer: &ObservedPeerNode,
        subnets: &[IpNet],
    ) -> Option<PeerProblem<'a>> {
        if self.is_key_published {
            return None;
        }
        let mut problem = None;
        for route in subnets.iter().filter_map(|to| direct_route(peer, *to)) {
            if self.has_route(&route) {
                self.paths.direct_routes.push(route);
                problem = Some(PeerProblem::Unencrypted);
            }
        }
        problem
    }

    fn add_tunnel_peer(
        &mut self,
        peer: &'a ObservedPeerNode,
        public_key: TunnelPublicKey,
        subnets: Vec<IpNet>,
    ) -> Option<PeerProblem<'a>> {
        let (desired, tunnel, now) = (self.desired, self.tunnel?, self.now);
        // The kernel silently ignores a peer that has the device's own key.
        if tunnel.public_key == Some(public_key) {
            return Some(PeerProblem::DuplicateKey {
                owner: &desired.hostname,
            });
        }
        let Some(endpoint) = tunnel_endpoint(desired, peer) else {
            return Some(PeerProblem::NoEndpoint);
        };
        let new = TunnelPeer {
            public_key,
            endpoint,
            allowed_ips: Vec::new(),
        };
        let entry = self
            .paths
            .tunnel_peers
            .entry(public_key)
            .or_insert((peer.name.as_str(), new));
        // Two Nodes with one key and one address are a renamed machine, and share the peer.
        if entry.1.endpoint != endpoint {
            return Some(PeerProblem::DuplicateKey { owner: entry.0 });
        }
        entry.1.allowed_ips.extend(subnets);
        entry.1.allowed_ips.sort_unstable();
        let has_session = tunnel
            .peer(&public_key)
            .is_some_and(|peer| peer.has_recent_handshake(now));
        (!has_session).then_some(PeerProblem::NoHandshake)
    }

    fn has_route(&self, route: &PodRoute) -> bool {
        self.current_routes.binary_search(&route).is_ok()
    }
}

fn direct_route(peer: &ObservedPeerNode, to: IpNet) -> Option<PodRoute> {
    let via = *peer
        .addresses
        .iter()
        .find(|ip| ip.is_ipv4() == to.addr().is_ipv4())?;
    Some(PodRoute { to, via })
}

/// Selects the node's address in the first IP family that both nodes have. An address in the pod
/// range would route the tunnel into itself.
fn tunnel_endpoint(desired: &DesiredState, peer: &ObservedPeerNode) -> Option<SocketAddr> {
    let is_usable = |ip: &IpAddr| {
        is_routable_unicast(ip) && !desired.pod_subnets().iter().any(|range| range.contains(ip))
    };
    let address = desired.node_ips.iter().find_map(|own| {
        peer.addresses
            .iter()
            .copied()
            .find(|ip| ip.is_ipv4() == own.is_ipv4() && is_usable(ip))
    })?;
    Some(SocketAddr::new(address, TUNNEL_PORT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_range_has_the_network_and_broadcast_addresses() {
        let key = |ip: IpAddr| address_range(ip.into()).0;
        for text in [
            "10.244.1.0/24",
            "10.0.0.1/32",
            "0.0.0.0/0",
            "fd00:1::/64",
            "::1/128",
            "::/0",
        ] {
            let subnet: IpNet = text.parse().unwrap();
            let expected = (key(subnet.network()), key(subnet.broadcast()));
            assert_eq!(address_range(subnet), expected, "{text}");
        }
        assert!(key("255.255.255.255".parse().unwrap()) < key("::".parse().unwrap()));
    }
}
