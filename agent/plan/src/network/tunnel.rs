//! The WireGuard tunnel of the built-in pod network: its device, peers and public keys.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use data_encoding::BASE64;
use ipnet::IpNet;
use serde::{Serialize, Serializer};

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

/// WireGuard rejects a session's keys this long after the handshake.
const SESSION_LIFETIME_SECONDS: i64 = 180;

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
    /// Whether the session from the last handshake is still valid at `now`, in Unix seconds.
    #[must_use]
    pub fn has_recent_handshake(&self, now: i64) -> bool {
        self.last_handshake
            .is_some_and(|time| now.saturating_sub(time) <= SESSION_LIFETIME_SECONDS)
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
