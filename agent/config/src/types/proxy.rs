//! Settings for kube-proxy.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of kube-proxy, which forwards Service traffic to pods.
#[derive(Debug, Clone, PartialEq)]
pub struct KubeProxySettings {
    /// Whether kube-proxy is deployed in the cluster.
    pub enabled: bool,
    pub mode: ProxyMode,
    /// Fields that override the generated `KubeProxyConfiguration`.
    pub extra_config: serde_json::Map<String, serde_json::Value>,
}

/// The kernel mechanism that kube-proxy uses to forward Service traffic.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProxyMode {
    /// iptables rules. Available in every version.
    #[default]
    Iptables,
    /// IPVS, the kernel's load balancer. Deprecated since v1.35.
    Ipvs,
    /// nftables rules, which are faster with many services. Requires v1.31 or later.
    Nftables,
}

impl ProxyMode {
    /// Returns the value for the `mode` field of `KubeProxyConfiguration`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Iptables => "iptables",
            Self::Ipvs => "ipvs",
            Self::Nftables => "nftables",
        }
    }
}

impl fmt::Display for ProxyMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
