//! The list of the reconciler's stages and their names.

use serde::Serialize;

/// A stage of the reconciler, which manages one aspect of the machine. The variants are in planning
/// order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Applies the host name, sysctls, kernel modules, network links and time servers.
    Host,
    /// Loads the host firewall's rules.
    Firewall,
    /// Writes the CA files and issues leaf certificates.
    Certs,
    /// Configures and runs containerd.
    Runtime,
    /// Runs this node's API load balancer and the virtual IP.
    Endpoint,
    /// Bootstraps, joins and runs this machine's etcd member.
    Etcd,
    /// Writes the API server's static pod manifest.
    ControlPlane,
    /// Configures and runs the kubelet.
    Kubelet,
    /// Verifies that the static pods match their manifests, and intervenes if kubelet is stuck.
    StaticPods,
    /// Waits until the local API server is ready.
    Api,
    /// Writes the static pod manifests of the controller manager and the scheduler.
    Controllers,
    /// Sets the labels, annotations and taints of this machine's Node object.
    Node,
    /// Configures the built-in pod network.
    Network,
    /// Applies the built-in Kubernetes objects and add-ons.
    Cluster,
    /// Waits until the node is Ready.
    Ready,
    /// Maintains the routes to other nodes' pod subnets.
    Routes,
    /// Promotes other machines' etcd learners and moves etcd's leadership.
    Members,
    /// Approves kubelets' serving certificates and sets workers' role labels.
    Serving,
    /// Releases the maintenance lock when this machine no longer needs it.
    #[serde(rename = "Turn")]
    MaintenanceLock,
    /// Starts scheduled etcd backups.
    Backup,
    /// Defragments etcd's database to reclaim space.
    Space,
    /// Carries out a pending reboot, shutdown, upgrade or reset.
    Order,
    /// Records which extra settings work, and reverts those that make a component crash.
    Settings,
    /// Pins the Kubernetes and etcd minor versions, and rolls back a failed API server upgrade.
    Versions,
}

impl Stage {
    /// Returns the stage's name in status output and events.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Firewall => "firewall",
            Self::Certs => "certs",
            Self::Runtime => "runtime",
            Self::Endpoint => "endpoint",
            Self::Etcd => "etcd",
            Self::ControlPlane => "control-plane",
            Self::Kubelet => "kubelet",
            Self::StaticPods => "static-pods",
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
            Self::Settings => "settings",
            Self::Versions => "versions",
        }
    }
}
