use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What leads services' addresses to their pods.
#[derive(Debug, Clone, PartialEq)]
pub struct Proxy {
    /// Whether the cluster gets kube-proxy.
    pub enabled: bool,
    /// How it does it.
    pub mode: ProxyMode,
    /// Fields merged over the rendered `KubeProxyConfiguration`.
    pub extra_config: serde_json::Map<String, serde_json::Value>,
}

/// By what kube-proxy leads packets.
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
    /// kube-proxy's word.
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
