//! Reads from the local API server, or through the cluster's endpoint while the local one is not ready.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use machine_config::MachineConfig;
use machine_plan::observed::{NodeSeen, PeerSeen, Probe};

use crate::kube::access::access;
use crate::kube::{ClusterAccess, Kube};
use crate::ledger::Entry;
use crate::probe::{PendingProbe, limited};
use crate::{Node, facts};

/// Background requests to API servers that may still be starting, or may not exist yet.
#[derive(Default)]
pub struct Elsewhere {
    served: AtomicBool,
    ready: PendingProbe<()>,
    node: PendingProbe<NodeSeen>,
    peers: PendingProbe<Arc<[PeerSeen]>>,
    control_planes: PendingProbe<Vec<IpAddr>>,
}

impl Node {
    pub(super) fn access(&self, entry: &Entry) -> ClusterAccess {
        access(entry)
    }

    /// Returns the client and the API server with which to read and update this machine's Node.
    pub(super) fn api_access(&self, entry: &Entry) -> (&Kube, ClusterAccess) {
        if self.asks_elsewhere(entry) {
            (
                &self.endpoint,
                ClusterAccess::elsewhere(&entry.bundle.config),
            )
        } else {
            (&self.kube, self.access(entry))
        }
    }

    /// Checks whether this machine's API server is ready.
    pub(super) async fn own_api(&self, entry: &Entry) -> Probe<()> {
        let at = self.access(entry);
        if self.elsewhere.served.load(Ordering::Relaxed) {
            return limited(self.kube.ready(&at)).await;
        }
        let kube = Arc::clone(&self.kube);
        let asked = async move { kube.ready(&at).await };
        // Do not reuse an earlier `Absent` result, because the API server may have started since.
        let stands = |last: &Probe<()>| *last != Probe::Absent;
        let ready = self.elsewhere.ready.ask(asked, stands).await;
        let ready = ready.unwrap_or_else(unanswered);
        let served = ready.seen().is_some();
        self.elsewhere.served.store(served, Ordering::Relaxed);
        ready
    }

    /// Fetches this machine's Node.
    pub(super) async fn own_node(&self, entry: &Entry, name: &str) -> Probe<NodeSeen> {
        if !self.asks_elsewhere(entry) {
            return limited(self.kube.node(&self.access(entry), name)).await;
        }
        let at = ClusterAccess::elsewhere(&entry.bundle.config);
        let (kube, name) = (Arc::clone(&self.endpoint), name.to_owned());
        let asked = async move { kube.node(&at, &name).await };
        let seen = self.elsewhere.node.ask(asked, |_| true).await;
        seen.unwrap_or_else(unanswered)
    }

    /// Returns all Nodes except this machine's.
    pub(super) async fn other_nodes(&self, entry: &Entry, name: &str) -> Probe<Arc<[PeerSeen]>> {
        if !self.asks_elsewhere(entry) {
            return limited(self.kube.peers(&self.access(entry), name)).await;
        }
        let at = ClusterAccess::elsewhere(&entry.bundle.config);
        let (kube, name) = (Arc::clone(&self.endpoint), name.to_owned());
        let asked = async move { kube.peers(&at, &name).await };
        let seen = self.elsewhere.peers.ask(asked, |_| true).await;
        seen.unwrap_or_else(unanswered)
    }

    /// Returns the other control planes' addresses from the API at the cluster's endpoint, or
    /// `None` while that request is pending. A request to an unassigned virtual IP takes seconds to
    /// fail.
    pub(super) async fn control_planes_known(&self, config: &MachineConfig) -> Option<Vec<IpAddr>> {
        let at = ClusterAccess::elsewhere(config);
        let (kube, name) = (Arc::clone(&self.endpoint), config.hostname().to_string());
        let asked = async move { kube.control_planes(&at, &name).await };
        let known = self.elsewhere.control_planes.ask(asked, |_| true).await?;
        Some(known.seen().cloned().unwrap_or_default())
    }

    /// Whether to use the cluster's endpoint instead of the local API server. A control plane that
    /// is still joining etcd has no API server yet. After joining, it uses the endpoint until its
    /// own server has been ready once, because that server accepts connections seconds before it
    /// responds.
    fn asks_elsewhere(&self, entry: &Entry) -> bool {
        let config = &entry.bundle.config;
        let stacked = config.role().is_control_plane() && config.has_etcd_member();
        let joins = stacked && self.joins();
        if joins {
            // The machine has left etcd, so its API server's earlier readiness no longer counts.
            self.elsewhere.served.store(false, Ordering::Relaxed);
        }
        joins || stacked && self.starts_beside(facts::look(config).node_ip)
    }

    fn starts_beside(&self, own: IpAddr) -> bool {
        let others = self.ledger.control_planes().iter().any(|ip| *ip != own);
        others && !self.elsewhere.served.load(Ordering::Relaxed) && !self.ledger.bootstrapping()
    }
}

fn unanswered<T>() -> Probe<T> {
    Probe::Unreadable("the API server has not responded yet".to_owned())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::host::systemd::tests::bench::Bench;
    use crate::kube::access::access_going_down;
    use crate::ledger::Ledger;
    use crate::node::orders::Orders;
    use crate::testing::Scratch;
    use crate::testing::cluster::{cluster, enrolled};

    const OTHER: &str = "192.0.2.11";

    async fn node(directory: &Path, document: &str) -> (Node, Arc<Ledger>, Arc<Entry>) {
        let ledger = enrolled(directory, document);
        let systemd = Bench::scripted().await.systemd;
        let asked = Arc::default();
        let node = Node::new(systemd, Arc::clone(&ledger), asked, Orders::none());
        let entry = ledger.current().unwrap();
        (node, ledger, entry)
    }

    #[tokio::test]
    async fn who_joins_asks_where_the_endpoint_leads_and_who_founds_asks_itself() {
        let scratch = Scratch::new();
        let (node, ledger, entry) = node(scratch.path(), &cluster().control_plane).await;
        let elsewhere = ClusterAccess::elsewhere(&entry.bundle.config);
        let at = || node.api_access(&entry).1;
        assert_eq!(at(), elsewhere, "the machine has no cluster yet");
        ledger.order_bootstrap("test").unwrap();
        assert_eq!(at(), access(&entry), "the machine is bootstrapping a cluster");
        // A bootstrapping machine keeps using its own API server even after other machines have
        // joined.
        let others = [OTHER.parse().unwrap()];
        ledger.keep_control_planes(&others).unwrap();
        assert_eq!(at(), access(&entry), "the machine is still bootstrapping");
        // The bootstrap has finished but the etcd data is gone, so the machine has to rejoin.
        ledger.finish_bootstrap().unwrap();
        node.elsewhere.served.store(true, Ordering::Relaxed);
        assert_eq!(at(), elsewhere);
        let served = node.elsewhere.served.load(Ordering::Relaxed);
        assert!(!served, "the readiness of the previously used API server must be reset");
    }

    #[tokio::test]
    async fn a_worker_asks_as_its_kubelet_also_when_it_goes_down() {
        let scratch = Scratch::new();
        let (node, _, entry) = node(scratch.path(), &cluster().worker).await;
        assert_eq!(node.api_access(&entry).1, access(&entry));
        assert_eq!(access_going_down(&entry).await, access(&entry));
    }

    #[tokio::test]
    async fn who_goes_down_without_an_api_server_asks_another() {
        let scratch = Scratch::new();
        let (_, _, entry) = node(scratch.path(), &cluster().control_plane).await;
        let elsewhere = ClusterAccess::elsewhere(&entry.bundle.config);
        assert_eq!(access_going_down(&entry).await, elsewhere);
    }
}
