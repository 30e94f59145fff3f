//! The tunnel of the built-in pod network.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The tunnel that carries the built-in pod network's traffic between nodes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PodTunnel {
    /// Direct routes without encryption. All nodes must be on one layer 2 network.
    #[default]
    None,
    /// WireGuard on UDP port 51820. Pod traffic is encrypted and crosses routers.
    WireGuard,
}

impl PodTunnel {
    /// Returns the value as the config spells it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::WireGuard => "wireguard",
        }
    }
}
