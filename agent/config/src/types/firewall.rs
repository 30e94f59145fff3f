//! Host firewall settings.

use std::fmt;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The host firewall settings. The ports that the machine's role needs are allowed in addition to
/// these rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirewallSettings {
    /// Whether the machine blocks incoming traffic that no rule allows.
    pub enabled: bool,
    /// Additional rules that allow incoming traffic.
    pub ingress: Vec<IngressRule>,
    /// Whether pods are kept from reaching the cloud's metadata service.
    pub block_pod_metadata_access: bool,
}

impl Default for FirewallSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            ingress: Vec::new(),
            block_pod_metadata_access: false,
        }
    }
}

/// A firewall rule that allows incoming traffic to a set of ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressRule {
    /// A name that describes the rule's purpose, as an RFC 1123 label.
    pub name: String,
    pub protocol: Transport,
    /// The allowed destination port ranges. Never empty, and the ranges do not overlap.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The allowed source subnets. An empty list allows any source.
    pub subnets: Vec<IpNet>,
    /// Whether Nodes and pods outside `subnets` reach the ports too. `None` means that they do.
    pub allow_cluster: Option<bool>,
}

/// The transport protocol of a firewall rule.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// The rule applies to TCP ports.
    #[default]
    Tcp,
    /// The rule applies to UDP ports.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}
