//! Settings for kubelet and its Node object.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Arg;

/// The kubelet settings from the config, which are applied on top of the defaults.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct KubeletSettings {
    /// Extra command line arguments for kubelet.
    pub extra_args: Vec<Arg>,
    /// Fields that override the generated `KubeletConfiguration`.
    pub extra_config: serde_json::Map<String, serde_json::Value>,
    /// The labels to set on the Node object.
    pub labels: BTreeMap<String, String>,
    /// The annotations to set on the Node object.
    pub annotations: BTreeMap<String, String>,
    /// The taints that the node registers with.
    pub taints: Vec<Taint>,
    /// The node's IP address. If `None`, the address is chosen by the subnet filter.
    pub node_ip: Option<IpAddr>,
    /// The value of `machine.cloudProvider`.
    pub cloud_provider: CloudProvider,
}

impl KubeletSettings {
    /// Whether kubelet needs the platform's provider ID, because the config sets no ID itself.
    #[must_use]
    pub fn needs_provider_id(&self) -> bool {
        self.cloud_provider == CloudProvider::External
            && !self.extra_config.contains_key("providerID")
            && !self.extra_args.iter().any(|arg| arg.name == "provider-id")
    }
}

/// Whether a cloud controller manager initializes the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CloudProvider {
    /// The node needs no cloud controller manager.
    #[default]
    None,
    /// The node stays tainted until a cloud controller manager, which you install, initializes it.
    External,
}

/// The node role label for workers. A kubelet is not allowed to set this label, so a control
/// plane's agent sets it on request.
pub const WORKER_ROLE_LABEL: &str = "node-role.kubernetes.io/worker";

/// A Kubernetes node taint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taint {
    pub key: String,
    /// The taint's value, which may be empty.
    pub value: String,
    pub effect: TaintEffect,
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.value.is_empty() {
            write!(f, "{}:{}", self.key, self.effect)
        } else {
            write!(f, "{}={}:{}", self.key, self.value, self.effect)
        }
    }
}

/// The effect of a taint on pods that do not tolerate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaintEffect {
    /// New pods are not scheduled on the node.
    NoSchedule,
    /// New pods are scheduled on the node only if no other node fits.
    PreferNoSchedule,
    /// New pods are not scheduled on the node, and running pods are evicted.
    NoExecute,
}

impl TaintEffect {
    /// Returns the effect's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }
}

impl fmt::Display for TaintEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
