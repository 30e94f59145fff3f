//! Machine roles.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The role of a machine in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs the control plane components and kubelet, and etcd unless etcd runs on other machines.
    /// Has the CA keys.
    ControlPlane,
    /// Runs workloads only, and holds no CA key.
    Worker,
    /// Runs only etcd. Has the keys of the etcd CA and of the machine API's CA.
    Etcd,
}

impl Role {
    /// Returns the role as it is written in a config.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "controlplane",
            Self::Worker => "worker",
            Self::Etcd => "etcd",
        }
    }

    /// Whether this is a control plane machine.
    #[must_use]
    pub fn is_control_plane(self) -> bool {
        self == Self::ControlPlane
    }

    /// Whether machines with this role run kubelet and register as Kubernetes nodes.
    #[must_use]
    pub fn is_kubernetes_node(self) -> bool {
        self != Self::Etcd
    }

    /// Whether machines with this role hold CA keys and sign their own certificates.
    #[must_use]
    pub fn holds_ca_keys(self) -> bool {
        self != Self::Worker
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
