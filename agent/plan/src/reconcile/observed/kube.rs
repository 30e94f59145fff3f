//! The observed state of Kubernetes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use machine_pki::CsrFacts;
use serde::Serialize;

use crate::health::probe::Probe;
use crate::network::tunnel::PublishedTunnelKey;

/// The observed state of the Kubernetes components on this machine, and of the objects read from
/// the API server.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedKubernetes {
    /// The result of the local API server's `/readyz` check. `Absent` means that nothing is
    /// listening.
    pub api_server: Probe<()>,
    /// Whether kubelet has yet to start a container for the API server's manifest on disk. An API
    /// server that responds is then still the previous one.
    #[serde(skip)]
    pub api_server_pod_is_pending: bool,
    /// The controller manager or the scheduler, if its port is closed. Probed only shortly after a restart.
    #[serde(skip)]
    pub controller_not_listening: Option<&'static str>,
    /// The uptime at which the agent last removed the API server's manifest in this boot.
    #[serde(skip)]
    pub api_server_manifest_removed_at: Option<Duration>,
    /// The uptime at which the agent last restarted kubelet. The first start of a boot does not count.
    #[serde(skip)]
    pub kubelet_restarted_at: Option<Duration>,
    /// The Kubernetes Secrets that no encryption key in the config can decrypt. Checked only if the
    /// API server does not become ready.
    pub locked_secrets: Vec<String>,
    /// Whether the cluster endpoint responds. Probed on a worker that has not joined, and on a
    /// control plane with an external etcd that has no API server yet.
    pub endpoint: Probe<()>,
    /// Set if this machine has joined the cluster, but the endpoint that other machines use to find
    /// the cluster is not responding.
    pub endpoint_silence: Option<EndpointOutage>,
    /// The minor version of the API server at the cluster endpoint. Read on a worker that has not
    /// started its kubelet yet, and on a joining control plane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_minor: Option<u16>,
    /// The minor version of the local API server. Read only until the API server has become ready
    /// after a minor version upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_server_minor: Option<u16>,
    /// Whether this machine has stored its Kubernetes version, which it does once it is in a cluster.
    #[serde(skip)]
    pub has_stored_minors: bool,
    /// The name of a control plane that runs another OS. Probed only on a new control plane that has
    /// imported keys and no `cluster.takeover`.
    #[serde(skip)]
    pub old_control_plane: Probe<String>,
    /// The state of a worker's kubelet certificate. `Unreadable` means that no control plane signs
    /// the certificate.
    pub kubelet_certificate: Probe<()>,
    /// Which certificates in kubelet's own store a CA rotation still has to replace.
    #[serde(skip)]
    pub outdated_kubelet_certificates: OutdatedKubeletCertificates,
    /// Whether restarting kubelet with the desired config resets the exclusive CPU and memory
    /// assignments of pods.
    pub kubelet_gives_anew: bool,
    /// This machine's Node object.
    pub node: Probe<ObservedNode>,
    /// The Node objects of all other machines in the cluster.
    pub peers: Probe<Arc<[ObservedPeerNode]>>,
    /// The pending kubelet serving CSRs. Read only on control planes.
    pub serving: Probe<Arc<[KubeletServingCsr]>>,
    /// The reasons for not approving CSRs that this run of the agent has already reported, by
    /// requester.
    #[serde(rename = "serving_told")]
    pub serving_reported: BTreeMap<String, BTreeSet<String>>,
    /// What remains of kube-proxy on this machine if the config disables it.
    pub proxy_left: KubeProxyRemnants,
    /// The digest of the objects that were last applied in this boot.
    pub applied: Option<String>,
    /// When this run of the agent last updated a running kubelet or control plane component, in
    /// Unix seconds; 0 if it never did.
    pub renewed: i64,
    /// The container restart counts of the static pods, by name.
    pub static_pods: BTreeMap<String, u32>,
    /// The static pods whose last manifest change has not taken effect, by name. `Absent` means
    /// that there is no change to verify, or that containerd has not started.
    #[serde(skip)]
    pub pending_static_pods: Probe<BTreeMap<String, PendingStaticPod>>,
}

impl ObservedKubernetes {
    /// Returns the state of the named static pod if the pod is known to differ from its manifest.
    pub fn pending_static_pod(&self, name: &str) -> Option<&PendingStaticPod> {
        self.pending_static_pods.seen()?.get(name)
    }

    /// Whether the named static pod differs from its manifest, or containerd cannot report that.
    pub fn may_static_pod_be_outdated(&self, name: &str) -> bool {
        matches!(self.pending_static_pods, Probe::Unreadable(_))
            || self.pending_static_pod(name).is_some()
    }
}

/// A static pod whose state in containerd differs from the manifest that the agent wrote or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingStaticPod {
    pub has_manifest: bool,
    /// Whether kubelet has created the pod for the current manifest. The pod's container may still
    /// be waiting for its image, or may be crashing.
    pub is_created: bool,
    /// The IDs of the sandboxes that belong to earlier manifests and have not been stopped.
    pub outdated_sandboxes: Vec<String>,
    /// Whether a container still runs in an outdated sandbox, and so holds the component's ports.
    pub is_outdated_container_running: bool,
    /// Whether the agent has replaced or removed the manifest since it last started kubelet.
    pub replaced_since_kubelet_start: bool,
    /// The time since the agent changed the manifest, started kubelet or stopped the outdated pod,
    /// whichever was last.
    pub waited: Duration,
}

/// The certificates in kubelet's store that are from a replaced CA. kubelet itself renews a
/// certificate only shortly before it expires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OutdatedKubeletCertificates {
    pub client: bool,
    pub serving: bool,
}

impl OutdatedKubeletCertificates {
    pub const fn any(self) -> bool {
        self.client || self.serving
    }
}

/// The host names and IP addresses that a node reports in its status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NodeAddresses {
    /// The node's host names, in lowercase.
    pub names: BTreeSet<String>,
    /// The node's IP addresses. IPv4 addresses are never in IPv4-mapped IPv6 form.
    pub addresses: BTreeSet<IpAddr>,
}

/// The observed state of this machine's Kubernetes Node object.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedNode {
    /// Whether the node's Ready condition is true.
    pub ready: bool,
    /// The message of the node's Ready condition.
    pub ready_message: String,
    /// When kubelet last reported the Ready condition, in Unix seconds; 0 if unknown.
    #[serde(skip)]
    pub heartbeat: i64,
    /// Whether the kubelet has not reported its status within the cluster's grace period.
    pub silent: bool,
    /// The version that the node's kubelet reports.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kubelet_version: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// The node's taints, as key, value and effect.
    pub taints: Vec<(String, String, String)>,
    /// Whether the node's CoreDNS responds. Probed only while the node has the
    /// [`crate::render::DNS_NOT_READY_TAINT`] taint.
    pub dns: Probe<()>,
    /// Whether this machine's agent cordoned the node before a reboot or shutdown.
    pub cordoned_here: bool,
    /// When the node was registered, in Unix seconds; 0 if unknown.
    pub registered: i64,
    /// The pod CIDRs that the controller manager assigned to the node.
    pub pod_cidrs: Vec<IpNet>,
    /// All host names and IP addresses that the node reports.
    pub known_by: NodeAddresses,
}

impl ObservedNode {
    /// Whether kubelet reports that the container runtime's pod network (CNI) is not ready.
    pub fn lacks_pod_network(&self) -> bool {
        self.ready_message.contains("NetworkPluginNotReady")
    }
}

/// The observed state of another machine's Kubernetes Node object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ObservedPeerNode {
    /// The name of the Kubernetes node.
    pub name: String,
    /// Whether the node has the control plane role label, which a kubelet cannot set itself.
    pub control_plane: bool,
    /// Whether the node reports an operating system other than machined.
    #[serde(skip)]
    pub runs_other_os: bool,
    /// The value of the label with which a worker requests a role, if that differs from the node's
    /// current role. The label may also request no role.
    pub asks_role: Option<String>,
    /// Whether the node requests the taint for a missing extension, if that differs from its taints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_extension_taint: Option<bool>,
    /// When the node was registered, in Unix seconds; 0 if unknown.
    #[serde(skip)]
    pub registered: i64,
    /// The WireGuard public key in the node's annotation.
    #[serde(skip)]
    pub tunnel_key: PublishedTunnelKey,
    /// The node's InternalIP addresses.
    pub addresses: Vec<IpAddr>,
    /// The pod CIDRs that the controller manager assigned to the node.
    pub pod_cidrs: Vec<IpNet>,
    /// All host names and IP addresses that the node reports.
    pub known_by: NodeAddresses,
}

/// What remains of kube-proxy on a machine whose config disables it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeProxyRemnants {
    /// Nothing remains, or the state is unknown.
    #[default]
    Nothing,
    /// kube-proxy is running: its pod has not stopped yet, or someone else deployed it.
    Runs,
    /// kube-proxy is gone, but its stale rules still route Services to old pods.
    Rules,
}

/// An ongoing outage of the cluster endpoint: no API server of the cluster responds there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EndpointOutage {
    /// How long the outage has lasted, in seconds.
    pub seconds: u64,
    /// The error or unexpected response from the endpoint.
    pub why: String,
}

/// A kubelet serving CSR that has been neither approved nor denied.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct KubeletServingCsr {
    /// The name of the CertificateSigningRequest object.
    pub name: String,
    /// The object's UID, which distinguishes it from earlier objects with the same name.
    pub uid: String,
    /// The user who created the request, as authenticated by the API server.
    pub username: String,
    /// The requester's groups, as authenticated by the API server.
    pub groups: Vec<String>,
    /// The key usages requested for the certificate.
    pub usages: Vec<String>,
    /// The subject and alternative names in the PEM request. `Unreadable` if the request is invalid
    /// or ambiguous.
    pub asks: Probe<CsrFacts>,
    /// The time at which the request was created, in Unix seconds.
    pub made: i64,
}
