//! The WireGuard tunnel of the built-in pod network: its device, peers and public keys.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use data_encoding::BASE64;
use ipnet::{IpAdd, IpNet};
use machine_config::MachineConfig;
use serde::{Serialize, Serializer};

use crate::facts::HostFacts;

/// The name of the WireGuard device. Interfaces named `cni*` never supply a node IP.
pub const TUNNEL_DEVICE: &str = "cni-wg";

/// The UDP port on which every node's WireGuard device listens.
pub const TUNNEL_PORT: u16 = 51_820;

/// The persistent keepalive of every peer. Keepalives make idle peers repeat their handshake, so a
/// missing handshake always indicates a fault.
pub const KEEPALIVE_SECONDS: u16 = 25;

/// The metric of the routes into the tunnel. The bridge's route must win if one node has the whole
/// pod range, and that route has the metric 0 for IPv4 and 256 for IPv6.
pub const TUNNEL_ROUTE_METRIC: u32 = 2048;

/// A session lasts 180 s. An idle peer may need a keepalive and one retry to start the next session.
const MAX_HANDSHAKE_AGE_SECONDS: i64 = 210;

/// The Node annotation with the node's public key. Two nodes use the tunnel if both have it.
pub const TUNNEL_KEY_ANNOTATION: &str = "machined/wireguard-public-key";

/// The bytes that the tunnel adds to a packet: 40 for IPv6, 8 for UDP and 32 for WireGuard.
const TUNNEL_OVERHEAD: u32 = 80;

/// The MTU that is assumed for an interface whose MTU is unknown.
const ETHERNET_MTU: u32 = 1500;

/// The largest packet that Azure's network is reported to carry without fragmenting it. Azure drops
/// fragments that arrive out of order.
const AZURE_PATH_MTU: u32 = 1400;

/// Returns the size of the packets that reach other nodes whole, if it is known. A NIC whose MTU is
/// above Ethernet's has been configured for its network.
#[must_use]
pub fn path_mtu(config: &MachineConfig, facts: &HostFacts) -> Option<u32> {
    let link_mtu = facts.mtu.unwrap_or(ETHERNET_MTU);
    let is_azure = facts.platform.name.as_deref() == Some("azure");
    if is_azure && config.uses_pod_tunnel() && link_mtu <= ETHERNET_MTU {
        Some(link_mtu.min(AZURE_PATH_MTU))
    } else {
        facts.mtu
    }
}

/// Returns the MTU of new pods and of the tunnel device, given the [`path_mtu`].
#[must_use]
pub fn pod_mtu(config: &MachineConfig, link_mtu: Option<u32>) -> u32 {
    let mut mtu = link_mtu.unwrap_or(ETHERNET_MTU);
    if config.uses_pod_tunnel() {
        // The kernel disables IPv6 below 1280, so fragmenting the outer packets is the lesser harm.
        let has_ipv6 = config.pod_subnets().iter().any(|net| net.addr().is_ipv6());
        let minimum = if has_ipv6 { 1280 } else { 576 };
        mtu = mtu.saturating_sub(TUNNEL_OVERHEAD).max(minimum);
    }
    config.pod_mtu_limit().map_or(mtu, |limit| limit.min(mtu))
}

/// A WireGuard public key. It is displayed and serialized in base64, as `wg` prints it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TunnelPublicKey(pub [u8; 32]);

impl TunnelPublicKey {
    /// Parses a base64 key. Returns `None` for other text, and for the all-zero key, which WireGuard
    /// uses for "no key".
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; 32] = BASE64.decode(text.as_bytes()).ok()?.try_into().ok()?;
        (bytes != [0; 32]).then_some(Self(bytes))
    }
}

impl fmt::Display for TunnelPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl fmt::Debug for TunnelPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for TunnelPublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The settings of the WireGuard device that depend on the config and the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct TunnelDevice {
    pub mtu: u32,
    /// The device's /32 and /128 addresses, sorted. Empty until the node's pod subnets are known.
    pub addresses: Vec<IpNet>,
    /// The destinations that are routed into the device, sorted: the cluster's whole pod ranges.
    pub routes: Vec<IpNet>,
}

impl TunnelDevice {
    /// Returns the device of a node that has `pod_cidrs` out of the cluster's `pod_ranges`.
    ///
    /// Peers accept only sources in the node's pod subnets, so the host needs such an address to
    /// reach their pods. The device shares the bridge's gateway address, which no pod can get. The
    /// subnet's own address would not do, because it is an anycast address in IPv6.
    #[must_use]
    pub fn new(mtu: u32, pod_cidrs: &[IpNet], pod_ranges: &[IpNet]) -> Self {
        let gateway = |subnet: &IpNet| match subnet.network() {
            IpAddr::V4(ip) => IpAddr::V4(IpAdd::saturating_add(ip, 1_u32)),
            IpAddr::V6(ip) => IpAddr::V6(IpAdd::saturating_add(ip, 1_u128)),
        };
        let mut addresses: Vec<IpNet> = pod_cidrs.iter().map(gateway).map(IpNet::from).collect();
        let mut routes: Vec<IpNet> = pod_ranges.iter().map(IpNet::trunc).collect();
        addresses.sort_unstable();
        routes.sort_unstable();
        Self {
            mtu,
            addresses,
            routes,
        }
    }
}

/// The desired settings of one WireGuard peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TunnelPeer {
    pub public_key: TunnelPublicKey,
    pub endpoint: SocketAddr,
    /// The pod subnets of the peer's node, sorted.
    pub allowed_ips: Vec<IpNet>,
}

/// The WireGuard device as the kernel reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ObservedTunnel {
    /// The device's public key. `None` unless the device is up, listens on [`TUNNEL_PORT`] and has
    /// the private key from the state partition.
    pub public_key: Option<TunnelPublicKey>,
    pub device: TunnelDevice,
    /// The peers, sorted by public key.
    pub peers: Arc<[ObservedTunnelPeer]>,
}

impl ObservedTunnel {
    /// Returns the peer with this key.
    #[must_use]
    pub fn peer(&self, key: &TunnelPublicKey) -> Option<&ObservedTunnelPeer> {
        let found = self.peers.binary_search_by(|peer| peer.public_key.cmp(key));
        self.peers.get(found.ok()?)
    }
}

/// A WireGuard peer as the kernel reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ObservedTunnelPeer {
    pub public_key: TunnelPublicKey,
    /// The configured endpoint, or the source of the peer's last authenticated packet.
    pub endpoint: Option<SocketAddr>,
    /// The subnets that are routed to the peer and accepted from the peer, sorted.
    pub allowed_ips: Vec<IpNet>,
    /// The time of the last handshake in Unix seconds, or `None` if there has been no handshake.
    pub last_handshake: Option<i64>,
}

impl ObservedTunnelPeer {
    /// Whether the last handshake is recent enough for a working peer at `now`, in Unix seconds.
    #[must_use]
    pub fn has_recent_handshake(&self, now: i64) -> bool {
        self.last_handshake
            .is_some_and(|time| now.saturating_sub(time) <= MAX_HANDSHAKE_AGE_SECONDS)
    }
}

/// The tunnel key annotation of a Node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PublishedTunnelKey {
    /// The Node has no annotation, so the node does not use the tunnel.
    #[default]
    Missing,
    /// The annotation is not a WireGuard public key.
    Invalid,
    Valid(TunnelPublicKey),
}

impl PublishedTunnelKey {
    /// Parses the annotation's value.
    #[must_use]
    pub fn from_annotation(value: Option<&str>) -> Self {
        value.map_or(Self::Missing, |text| {
            TunnelPublicKey::parse(text).map_or(Self::Invalid, Self::Valid)
        })
    }

    /// Returns the key if the annotation is valid.
    #[must_use]
    pub const fn valid(self) -> Option<TunnelPublicKey> {
        match self {
            Self::Valid(key) => Some(key),
            Self::Missing | Self::Invalid => None,
        }
    }
}
