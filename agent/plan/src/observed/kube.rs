//! What a look sees of Kubernetes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::Serialize;

use super::Probe;
use crate::serving::ServingRequest;

/// Kubernetes: its programs on this machine, and what its API says.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct KubeSeen {
    /// The local API server's `/readyz`: `Absent` is nobody listens.
    pub api_server: Probe<()>,
    /// Kubernetes Secrets that no key of the config opens: looked for where the API server does not get ready.
    pub locked_secrets: Vec<String>,
    /// Whether the cluster's endpoint answers: on a worker that has not joined, and on a control plane
    /// with an external etcd that has no API server yet.
    pub endpoint: Probe<()>,
    /// On a machine that has joined: that the endpoint, by which others find the cluster, is silent.
    pub endpoint_silence: Option<EndpointSilence>,
    /// The minor of the API server at that endpoint: on a worker that has yet to start its kubelet, and on a control plane that joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_minor: Option<u16>,
    /// The minor of the local API server, while it has yet to be ready with a new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_server_minor: Option<u16>,
    /// Whether this machine has stored its Kubernetes version, which it does once it is in a cluster.
    #[serde(skip)]
    pub has_stored_minors: bool,
    /// On a worker: its kubelet's certificate. `Unreadable` is that no control
    /// plane machine signs one.
    pub kubelet_certificate: Probe<()>,
    /// Whether kubelet, restarted as desired, gives out anew what pods have of processors and memory for themselves.
    pub kubelet_gives_anew: bool,
    /// This machine's node.
    pub node: Probe<NodeSeen>,
    /// All nodes of the cluster but this one.
    pub peers: Probe<Arc<[PeerSeen]>>,
    /// On a control plane: requests of kubelets for serving certificates that nobody has decided on.
    pub serving: Probe<Arc<[ServingRequest]>>,
    /// What was said in this run of the agent of such requests that are left alone, by who made them.
    #[serde(rename = "serving_told")]
    pub serving_reported: BTreeMap<String, BTreeSet<String>>,
    /// What is left of kube-proxy.
    pub proxy_left: ProxyLeft,
    /// Digest of the objects that were last applied in this boot.
    pub applied: Option<String>,
    /// When this run of the agent last gave something new to a kubelet, or a part of the control plane, that ran,
    /// in Unix seconds; 0 where it has not.
    pub renewed: i64,
    /// Restarts of the static pods' containers, by name.
    pub static_pods: BTreeMap<String, u32>,
}

/// What a node says of itself that it is reached by.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct KnownBy {
    /// Names, in small letters.
    pub names: BTreeSet<String>,
    /// Addresses; one of IPv4 is never written as one of IPv6.
    pub addresses: BTreeSet<IpAddr>,
}

/// This machine's node object.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct NodeSeen {
    /// Its Ready condition.
    pub ready: bool,
    /// That condition's message.
    pub ready_message: String,
    /// Its kubelet has said nothing for longer than the cluster waits for it.
    pub silent: bool,
    /// What its kubelet says that it is.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kubelet_version: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its annotations.
    pub annotations: BTreeMap<String, String>,
    /// Key, value, effect.
    pub taints: Vec<(String, String, String)>,
    /// Whether its CoreDNS answers; asked only while [`crate::render::DNS_NOT_READY`] is among the taints.
    pub dns: Probe<()>,
    /// Whether this machine took it out of scheduling itself, to go down.
    pub cordoned_here: bool,
    /// When it was registered, in Unix seconds; 0 where that is not said.
    pub registered: i64,
    /// Given by the controller manager.
    pub pod_cidrs: Vec<IpNet>,
    /// All its names and addresses.
    pub known_by: KnownBy,
}

impl NodeSeen {
    /// Whether containerd has no pod network to give to pods, in kubelet's words.
    pub fn lacks_network(&self) -> bool {
        self.ready_message.contains("NetworkPluginNotReady")
    }
}

/// Another machine's node object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct PeerSeen {
    /// Its name.
    pub name: String,
    /// Whether it has a control plane's label, which no kubelet may set.
    pub control_plane: bool,
    /// The value of the label that names a worker's role, where it asks for one that it does not have, or for none.
    pub asks_role: Option<String>,
    /// Its internal addresses.
    pub addresses: Vec<IpAddr>,
    /// Given by the controller manager.
    pub pod_cidrs: Vec<IpNet>,
    /// All its names and addresses.
    pub known_by: KnownBy,
}

/// What is here of kube-proxy where the config wants none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyLeft {
    /// Nothing, or nothing is known.
    #[default]
    Nothing,
    /// It runs: its pod has not ended yet, or it is somebody else's.
    Runs,
    /// Its rules without itself, which lead services to pods of before.
    Rules,
}

/// The cluster's endpoint, where nobody of the cluster answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EndpointSilence {
    /// For so many seconds.
    pub seconds: u64,
    /// What came instead.
    pub why: String,
}
