//! The stages' names.

use serde::Serialize;

/// A stage's name, in the order of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Hostname, sysctls, modules, links, time.
    Host,
    /// Whom the machine lets in.
    Firewall,
    /// Authorities and leaves.
    Certs,
    /// containerd.
    Runtime,
    /// This node's load balancer, and the virtual IP.
    Endpoint,
    /// This machine's member of etcd.
    Etcd,
    /// The API server's.
    ControlPlane,
    /// kubelet.
    Kubelet,
    /// The local API server answers.
    Api,
    /// The controller manager's and the scheduler's.
    Controllers,
    /// This machine's node: labels and taints.
    Node,
    /// The built-in network.
    Network,
    /// Objects that every cluster has.
    Cluster,
    /// The node is Ready.
    Ready,
    /// Ways to other nodes' pods.
    Routes,
    /// Other machines' members of etcd, and who of all leads.
    Members,
    /// What kubelets may not do for themselves: approve what they serve with, and name a worker's role.
    Serving,
    /// The end of this machine's turn to be away.
    #[serde(rename = "Turn")]
    MaintenanceLock,
    /// Copies of etcd's data.
    Backup,
    /// Room in etcd's database.
    Space,
    /// The open reboot, shutdown, upgrade or reset.
    Order,
}

impl Stage {
    /// The word used in status and events.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Firewall => "firewall",
            Self::Certs => "certs",
            Self::Runtime => "runtime",
            Self::Endpoint => "endpoint",
            Self::Etcd => "etcd",
            Self::ControlPlane => "control-plane",
            Self::Kubelet => "kubelet",
            Self::Api => "api",
            Self::Controllers => "controllers",
            Self::Node => "node",
            Self::Network => "network",
            Self::Cluster => "cluster",
            Self::Ready => "ready",
            Self::Routes => "routes",
            Self::Members => "members",
            Self::Serving => "serving",
            Self::MaintenanceLock => "turn",
            Self::Backup => "backup",
            Self::Space => "space",
            Self::Order => "order",
        }
    }
}
