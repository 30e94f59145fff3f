//! Access to the Kubernetes API, kubelet and static pods, with this machine's credentials.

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

/// The API path of the Node collection.
pub const NODES: &str = "/api/v1/nodes";

/// The API path that lists Nodes from the API server's cache. The cache is recent enough and puts
/// no load on etcd.
pub(crate) const ALL_NODES: &str = "/api/v1/nodes?resourceVersion=0";

const KUBELET: &str = "/etc/kubernetes/kubelet.conf";
const KUBELET_CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";

/// The kubeconfig and the API server that this machine uses for Kubernetes requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAccess {
    kubeconfig: String,
    /// Overrides the kubeconfig's server, so that a control plane queries its own API server
    /// regardless of the state of the cluster's endpoint.
    server: Option<SocketAddr>,
}

impl ClusterAccess {
    /// On a control plane, uses the admin credentials and the API server at `node_ip`. On a worker,
    /// uses kubelet's credentials and the cluster's endpoint.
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

    /// Uses a control plane's admin credentials at the cluster's endpoint instead of the local API
    /// server.
    pub fn elsewhere(config: &MachineConfig) -> Self {
        Self {
            kubeconfig: render::cluster_admin_kubeconfig(*config.kubernetes_version()),
            server: None,
        }
    }
}

#[cfg(test)]
impl ClusterAccess {
    /// Uses the given kubeconfig and server, for tests.
    pub(crate) const fn at(kubeconfig: String, server: Option<SocketAddr>) -> Self {
        Self { kubeconfig, server }
    }
}

/// The agent's access to the Kubernetes API. It caches one client, which is rebuilt when the
/// credentials or the server change.
#[derive(Default)]
pub struct Kube {
    client: Mutex<Option<(String, KubeClient)>>,
    watched: Watched<PeerSeen>,
    serving: Watched<ServingRequest>,
    told: serving::SaidRemarks,
}

impl Kube {
    /// Checks the API server's `/readyz` endpoint. Returns `Absent` if nothing listens on its port.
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

    /// Fetches this machine's Node. Returns `Absent` if it is not registered.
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

    /// Returns all Nodes except this machine's.
    pub async fn peers(&self, access: &ClusterAccess, this: &str) -> Probe<Arc<[PeerSeen]>> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(why) => return Probe::Unreadable(why),
        };
        // The watch keeps the list current, so only check that the API server still responds.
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

    /// Returns the addresses of the other control plane Nodes.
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

    /// Watches Nodes and yields an item for each relevant change, until the connection closes. The
    /// first item signals that the watch has started.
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
        // Other Nodes update their status every few minutes. Only this Node's readiness matters
        // here.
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

    /// Returns a client for `access`. The client is reused until the credentials or the server
    /// change.
    pub fn client(&self, access: &ClusterAccess) -> Result<KubeClient, String> {
        let path = &access.kubeconfig;
        // A worker's kubeconfig only refers to the certificate file, which kubelet renews.
        let renewed = std::fs::read(KUBELET_CERTIFICATE).map(Zeroizing::new);
        let renewed = renewed.unwrap_or_default();
        if access.kubeconfig == KUBELET && renewed.is_empty() {
            return Err("kubelet has not yet received its client certificate from the cluster".into());
        }
        let text = std::fs::read_to_string(path).map_err(|e| format!("cannot read {path}: {e}"))?;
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
                .ok_or_else(|| format!("{path}: the server URL is not of the form https://HOST:PORT"))?,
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

/// Returns the API path of the named Node.
pub fn node_path(name: &str) -> String {
    format!("{NODES}/{}", escaped(name))
}

// Reduces a `/readyz` response to the checks that fail. The full list is long, and the user wants
// to know what the API server is waiting for.
fn failing(answer: &str) -> String {
    let hooks = answer.lines().filter_map(|line| line.strip_prefix("[-]"));
    let names: Vec<_> = hooks.filter_map(|hook| hook.split(' ').next()).collect();
    if names.is_empty() {
        crate::host::journal::clipped(answer, 300)
    } else {
        format!("failing readiness checks: {}", names.join(", "))
    }
}

#[cfg(test)]
mod tests;
