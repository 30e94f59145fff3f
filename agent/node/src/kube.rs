//! The cluster's API, as this machine may use it.

pub mod access;
mod applied;
mod client;
mod connector;
pub(crate) mod cordon;
mod dns;
pub(crate) mod drain;
pub mod endpoint;
mod error;
mod kubeconfig;
pub mod kubelet;
pub mod kubelet_state;
pub mod leases;
mod marks;
mod objects;
pub mod pods;
mod remembered;
mod resource;
pub(crate) mod retire;
pub mod serving;
mod subnets;
pub mod tokens;
mod wanted;
mod watched;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{Stream, StreamExt, stream};
use machine_config::MachineConfig;
use machine_pki::Secret;
use machine_plan::digest::digest;
use machine_plan::observed::{NodeSeen, PeerSeen, Probe};
use machine_plan::render::{self, DNS_NOT_READY};
use machine_plan::serving::ServingRequest;
use zeroize::Zeroizing;

use super::NodeError;
pub use client::{KubeClient, Patch, escaped};
pub use connector::{ClientIdentity, Connector, host_and_port, tls};
pub use error::Error;
pub(crate) use objects::Metadata;
pub use objects::{List, NodeObject, Pod};
pub use resource::{collection, eviction_version};
use watched::Watched;

/// All nodes, in the API.
pub const NODES: &str = "/api/v1/nodes";

/// The same for who is content with what the API server's cache has: that is new enough, and costs
/// etcd nothing.
pub(crate) const ALL_NODES: &str = "/api/v1/nodes?resourceVersion=0";

const KUBELET: &str = "/etc/kubernetes/kubelet.conf";
const KUBELET_CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";

/// As whom, and where, this machine asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAccess {
    kubeconfig: String,
    /// Instead of the kubeconfig's server: a control plane asks its own API
    /// server, whatever the cluster's endpoint does at the moment.
    server: Option<SocketAddr>,
}

impl ClusterAccess {
    /// A control plane's administrator, at the API server on this address; a
    /// worker's kubelet, at the cluster's endpoint.
    pub fn new(config: &MachineConfig, node_ip: IpAddr) -> Self {
        if !config.role().is_control_plane() {
            return Self {
                kubeconfig: KUBELET.to_owned(),
                server: None,
            };
        }
        Self {
            kubeconfig: render::cluster_admin_kubeconfig(*config.kubernetes_version()),
            server: Some(SocketAddr::new(node_ip, render::API_PORT)),
        }
    }

    /// A control plane's administrator, where the cluster's endpoint leads.
    pub fn elsewhere(config: &MachineConfig) -> Self {
        Self {
            kubeconfig: render::cluster_admin_kubeconfig(*config.kubernetes_version()),
            server: None,
        }
    }
}

#[cfg(test)]
impl ClusterAccess {
    /// By any kubeconfig, anywhere.
    pub(crate) const fn at(kubeconfig: String, server: Option<SocketAddr>) -> Self {
        Self { kubeconfig, server }
    }
}

/// One client, rebuilt when the kubeconfig's content or server changes.
#[derive(Default)]
pub struct Kube {
    client: Mutex<Option<(String, KubeClient)>>,
    watched: Watched<PeerSeen>,
    serving: Watched<ServingRequest>,
    told: serving::SaidRemarks,
}

impl Kube {
    /// The local API server's readiness.
    pub async fn ready(&self, access: &ClusterAccess) -> Probe<()> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(why) => return Probe::Unreadable(why),
        };
        match client.check("/readyz").await {
            Ok(()) => Probe::Seen(()),
            Err(e) if e.nobody_listens() => Probe::Absent,
            Err(e) => Probe::Unreadable(failing(&e.to_string())),
        }
    }

    /// This machine's node.
    pub async fn node(&self, access: &ClusterAccess, name: &str) -> Probe<NodeSeen> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(why) => return Probe::Unreadable(why),
        };
        match client.get::<NodeObject>(&node_path(name)).await {
            Ok(node) => {
                let mut node = node.seen();
                if node.taints.iter().any(|(key, ..)| key == DNS_NOT_READY) {
                    node.dns = dns::answers(&client, name).await;
                }
                Probe::Seen(node)
            }
            Err(Error::Refused { code: 404, .. }) => Probe::Absent,
            Err(e) => Probe::Unreadable(e.to_string()),
        }
    }

    /// All nodes but this one.
    pub async fn peers(&self, access: &ClusterAccess, this: &str) -> Probe<Arc<[PeerSeen]>> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(why) => return Probe::Unreadable(why),
        };
        // The watch knows them; what is asked is only whether the API server still answers.
        if let Some(others) = self.watched.others(this) {
            return match client.check("/version").await {
                Ok(()) => Probe::Seen(others),
                Err(e) => Probe::Unreadable(e.to_string()),
            };
        }
        match client.get::<List<NodeObject>>(ALL_NODES).await {
            Ok(nodes) => {
                let nodes = nodes.items().into_iter();
                let others = nodes.filter(|node| node.metadata.name != this);
                Probe::Seen(others.map(|node| node.peer()).collect())
            }
            Err(e) => Probe::Unreadable(e.to_string()),
        }
    }

    /// Addresses of the other nodes that are control planes.
    pub async fn control_planes(&self, access: &ClusterAccess, this: &str) -> Probe<Vec<IpAddr>> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(why) => return Probe::Unreadable(why),
        };
        let label = escaped("node-role.kubernetes.io/control-plane");
        match client
            .get::<List<NodeObject>>(&format!("{NODES}?labelSelector={label}"))
            .await
        {
            Ok(nodes) => {
                let nodes = nodes.items().into_iter();
                let others = nodes.filter(|node| node.metadata.name != this);
                Probe::Seen(others.flat_map(|node| node.peer().addresses).collect())
            }
            Err(e) => Probe::Unreadable(e.to_string()),
        }
    }

    /// Changes of any node that matter here, until the connection ends; the first is that it began.
    pub async fn changes(
        &self,
        access: &ClusterAccess,
        this: &str,
    ) -> Result<impl Stream<Item = ()> + use<>, String> {
        let client = self.client(access)?;
        let nodes = client.get::<List<NodeObject>>(ALL_NODES).await;
        let nodes = nodes.map_err(|e| e.to_string())?;
        let events = client.watch::<NodeObject>(NODES, nodes.version()).await;
        let events = events.map_err(|e| e.to_string())?;
        let nodes = nodes.items();
        // Others report their health every few minutes; only ours is this machine's business.
        let is_ready = |node: &NodeObject| node.ready().is_some_and(|c| c.status == "True");
        let own = nodes.iter().find(|node| node.metadata.name == this);
        let mut ready = own.is_some_and(is_ready);
        let this = this.to_owned();
        let going = self.watched.begin(nodes.iter().map(NodeObject::peer));
        let news = events.filter_map(move |event| {
            let (node, name) = (&event.object, &event.object.metadata.name);
            let news = match event.kind.as_str() {
                "ADDED" | "MODIFIED" => {
                    let was = ready;
                    if *name == this {
                        ready = is_ready(node);
                    }
                    going.seen(node.peer()) || ready != was
                }
                "DELETED" => going.gone(name),
                _ => false,
            };
            std::future::ready(news.then_some(()))
        });
        Ok(stream::once(std::future::ready(())).chain(news))
    }

    /// A client with these rights; the same one while they last.
    pub fn client(&self, access: &ClusterAccess) -> Result<KubeClient, String> {
        let path = &access.kubeconfig;
        // A worker's kubeconfig only names the certificate, which the kubelet renews.
        let renewed = std::fs::read(KUBELET_CERTIFICATE).map(Zeroizing::new);
        let renewed = renewed.unwrap_or_default();
        if access.kubeconfig == KUBELET && renewed.is_empty() {
            return Err("the kubelet has no certificate yet: it asks the cluster for one".into());
        }
        let text = std::fs::read_to_string(path).map_err(|e| format!("{path}: {e}"))?;
        let text = Secret::new(text);
        let key = digest(
            [
                format!("{access:?}"),
                digest(text.expose().as_bytes()),
                digest(&renewed),
            ]
            .join("\n")
            .as_bytes(),
        );
        if let Some((_, client)) = self.cached().as_ref().filter(|(k, _)| *k == key) {
            return Ok(client.clone());
        }
        let read = kubeconfig::read(path, &text)?;
        let (host, port) = match access.server {
            Some(server) => (server.ip().to_string(), server.port()),
            None => connector::host_and_port(&read.server)
                .ok_or_else(|| format!("{path}: its server is not https://HOST:PORT"))?,
        };
        let connector = Connector::new(host.as_str(), port, &read.authority, Some(&read.identity))
            .map_err(|why| format!("{path}: {why}"))?;
        let client = KubeClient::new(connector);
        *self.cached() = Some((key, client.clone()));
        Ok(client)
    }

    fn cached(&self) -> MutexGuard<'_, Option<(String, KubeClient)>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A node, in the API.
pub fn node_path(name: &str) -> String {
    format!("{NODES}/{}", escaped(name))
}

// Of the readiness check's hooks only those that fail: the list is long, and who
// waits wants to know for what.
fn failing(answer: &str) -> String {
    let hooks = answer.lines().filter_map(|line| line.strip_prefix("[-]"));
    let names: Vec<_> = hooks.filter_map(|hook| hook.split(' ').next()).collect();
    if names.is_empty() {
        crate::host::journal::clipped(answer, 300)
    } else {
        format!("it waits for {}", names.join(", "))
    }
}

#[cfg(test)]
mod tests;
