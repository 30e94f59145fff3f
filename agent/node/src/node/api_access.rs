//! Reads from the local API server, or through the cluster's endpoint while the local one is not ready.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use machine_config::MachineConfig;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::{ObservedNode, ObservedPeerNode};

use crate::kube::access::cluster_access;
use crate::kube::{ClusterAccess, ClusterDnsState, KubeApi};
use crate::ledger::ConfigEntry;
use crate::probe::{BackgroundProbe, with_probe_timeout};
use crate::{Node, facts};

/// Background requests to API servers that may still be starting, or may not exist yet.
#[derive(Default)]
pub struct BackgroundApiServerProbes {
    local_was_ready: AtomicBool,
    ready: BackgroundProbe<()>,
    node: BackgroundProbe<ObservedNode>,
    peers: BackgroundProbe<Arc<[ObservedPeerNode]>>,
    control_planes: BackgroundProbe<Vec<IpAddr>>,
    old_control_plane: BackgroundProbe<String>,
}

impl Node {
    pub(super) fn default_cluster_access(&self, entry: &ConfigEntry) -> ClusterAccess {
        cluster_access(entry)
    }

    /// Returns the client and the API server with which to read and update this machine's Node.
    pub(super) fn client_and_access_for_own_node(
        &self,
        entry: &ConfigEntry,
    ) -> (&KubeApi, ClusterAccess) {
        if self.uses_endpoint(entry) {
            (
                &self.endpoint,
                ClusterAccess::admin_via_cluster_endpoint(&entry.bundle.config),
            )
        } else {
            (&self.kube, self.default_cluster_access(entry))
        }
    }

    /// Checks whether this machine's API server is ready.
    pub(super) async fn probe_local_api_server(&self, entry: &ConfigEntry) -> Probe<()> {
        let access = self.default_cluster_access(entry);
        if self.api_probes.local_was_ready.load(Ordering::Relaxed) {
            return with_probe_timeout(self.kube.probe_api_server_readiness(&access)).await;
        }
        let kube = Arc::clone(&self.kube);
        let request = async move { kube.probe_api_server_readiness(&access).await };
        // Do not reuse an earlier `Absent` result, because the API server may have started since.
        let is_reusable = |last: &Probe<()>| *last != Probe::Absent;
        let ready = self
            .api_probes
            .ready
            .poll_or_start(request, is_reusable)
            .await;
        let ready = ready.unwrap_or_else(pending_response);
        let is_ready = ready.seen().is_some();
        self.api_probes
            .local_was_ready
            .store(is_ready, Ordering::Relaxed);
        ready
    }

    /// Checks whether any CoreDNS pod is ready. Only a control plane may list these pods.
    pub async fn probe_cluster_dns(&self, entry: &ConfigEntry) -> Probe<ClusterDnsState> {
        let access = self.default_cluster_access(entry);
        with_probe_timeout(Box::pin(self.kube.probe_cluster_dns(&access))).await
    }

    /// Fetches this machine's Node.
    pub(super) async fn fetch_own_node(
        &self,
        entry: &ConfigEntry,
        name: &str,
    ) -> Probe<ObservedNode> {
        if !self.uses_endpoint(entry) {
            return with_probe_timeout(
                self.kube
                    .observe_node(&self.default_cluster_access(entry), name),
            )
            .await;
        }
        let access = ClusterAccess::admin_via_cluster_endpoint(&entry.bundle.config);
        let (kube, name) = (Arc::clone(&self.endpoint), name.to_owned());
        let request = async move { kube.observe_node(&access, &name).await };
        let observed = self.api_probes.node.poll_or_start(request, |_| true).await;
        observed.unwrap_or_else(pending_response)
    }

    /// Returns all Nodes except this machine's.
    pub(super) async fn fetch_other_nodes(
        &self,
        entry: &ConfigEntry,
        name: &str,
    ) -> Probe<Arc<[ObservedPeerNode]>> {
        if !self.uses_endpoint(entry) {
            return with_probe_timeout(
                self.kube
                    .list_other_nodes(&self.default_cluster_access(entry), name),
            )
            .await;
        }
        let access = ClusterAccess::admin_via_cluster_endpoint(&entry.bundle.config);
        let (kube, name) = (Arc::clone(&self.endpoint), name.to_owned());
        let request = async move { kube.list_other_nodes(&access, &name).await };
        let observed = self.api_probes.peers.poll_or_start(request, |_| true).await;
        observed.unwrap_or_else(pending_response)
    }

    /// Returns the other control planes' addresses from the API at the cluster's endpoint, or
    /// `None` while that request is pending. A request to an unassigned virtual IP takes seconds to
    /// fail.
    pub(super) async fn fetch_control_plane_addresses(
        &self,
        config: &MachineConfig,
    ) -> Option<Vec<IpAddr>> {
        let access = ClusterAccess::admin_via_cluster_endpoint(config);
        let (kube, name) = (Arc::clone(&self.endpoint), config.hostname().to_string());
        let request = async move { kube.other_control_plane_addresses(&access, &name).await };
        let response = self
            .api_probes
            .control_planes
            .poll_or_start(request, |_| true)
            .await?;
        Some(response.seen().cloned().unwrap_or_default())
    }

    /// Returns the name of a control plane that runs another OS. Queries the `control_planes` as well
    /// as the endpoint, because a machine can join while the endpoint is down.
    pub(super) async fn fetch_old_control_plane(
        &self,
        config: &MachineConfig,
        control_planes: &[IpAddr],
    ) -> Probe<String> {
        let mut servers = vec![ClusterAccess::admin_via_cluster_endpoint(config)];
        servers.extend(
            control_planes
                .iter()
                .map(|ip| ClusterAccess::new(config, *ip)),
        );
        let request = KubeApi::find_old_control_plane(servers);
        let observed = self
            .api_probes
            .old_control_plane
            .poll_or_start(request, |_| true)
            .await;
        observed.unwrap_or_else(pending_response)
    }

    /// Whether to use the cluster's endpoint instead of the local API server. A control plane that
    /// is still joining etcd has no API server yet. After joining, it uses the endpoint until its
    /// own server has been ready once, because that server accepts connections seconds before it
    /// responds.
    fn uses_endpoint(&self, entry: &ConfigEntry) -> bool {
        let config = &entry.bundle.config;
        let stacked = config.role().is_control_plane() && config.has_etcd_member();
        let joins = stacked && self.is_joining_etcd();
        if joins {
            // The machine has left etcd, so its API server's earlier readiness no longer counts.
            self.api_probes
                .local_was_ready
                .store(false, Ordering::Relaxed);
        }
        joins || stacked && self.is_starting_among_peers(facts::observe_host(config).node_ip)
    }

    fn is_starting_among_peers(&self, own: IpAddr) -> bool {
        let others = self
            .ledger
            .control_plane_addresses()
            .iter()
            .any(|ip| *ip != own);
        others
            && !self.api_probes.local_was_ready.load(Ordering::Relaxed)
            && !self.ledger.is_bootstrapping()
    }
}

fn pending_response<T>() -> Probe<T> {
    Probe::Unreadable("the API server has not responded yet".to_owned())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::host::systemd::tests::bench::Bench;
    use crate::kube::access::access_for_drain;
    use crate::ledger::Ledger;
    use crate::node::operations::OperationStore;
    use crate::testing::Scratch;
    use crate::testing::cluster::{cluster, enrolled};

    const OTHER: &str = "192.0.2.11";

    async fn node(directory: &Path, document: &str) -> (Node, Arc<Ledger>, Arc<ConfigEntry>) {
        let ledger = enrolled(directory, document);
        let systemd = Bench::scripted().await.systemd;
        let certificate_requests = Arc::default();
        let node = Node::new(
            systemd,
            Arc::clone(&ledger),
            certificate_requests,
            OperationStore::empty(),
        );
        let entry = ledger.active_config().unwrap();
        (node, ledger, entry)
    }

    #[tokio::test]
    async fn joining_machine_uses_cluster_endpoint_and_bootstrapping_one_uses_local_api() {
        let scratch = Scratch::new();
        let (node, ledger, entry) = node(scratch.path(), &cluster().control_plane).await;
        let remote_access = ClusterAccess::admin_via_cluster_endpoint(&entry.bundle.config);
        let current_access = || node.client_and_access_for_own_node(&entry).1;
        assert_eq!(
            current_access(),
            remote_access,
            "the machine has no cluster yet"
        );
        ledger.request_bootstrap("test").unwrap();
        assert_eq!(
            current_access(),
            cluster_access(&entry),
            "the machine is bootstrapping a cluster"
        );
        // A bootstrapping machine keeps using its own API server even after other machines have
        // joined.
        let others = [OTHER.parse().unwrap()];
        ledger.store_control_plane_addresses(&others).unwrap();
        assert_eq!(
            current_access(),
            cluster_access(&entry),
            "the machine is still bootstrapping"
        );
        // The bootstrap has finished but the etcd data is gone, so the machine has to rejoin.
        ledger.finish_bootstrap().unwrap();
        node.api_probes
            .local_was_ready
            .store(true, Ordering::Relaxed);
        assert_eq!(current_access(), remote_access);
        let served = node.api_probes.local_was_ready.load(Ordering::Relaxed);
        assert!(
            !served,
            "the readiness of the previously used API server must be reset"
        );
    }

    #[tokio::test]
    async fn worker_uses_its_kubelet_credentials_for_its_own_node_and_for_the_drain() {
        let scratch = Scratch::new();
        let (node, _, entry) = node(scratch.path(), &cluster().worker).await;
        assert_eq!(
            node.client_and_access_for_own_node(&entry).1,
            cluster_access(&entry)
        );
        assert_eq!(access_for_drain(&entry).await, cluster_access(&entry));
    }

    #[tokio::test]
    async fn control_plane_drain_uses_cluster_endpoint_if_local_api_server_is_down() {
        let scratch = Scratch::new();
        let (_, _, entry) = node(scratch.path(), &cluster().control_plane).await;
        let remote_access = ClusterAccess::admin_via_cluster_endpoint(&entry.bundle.config);
        assert_eq!(access_for_drain(&entry).await, remote_access);
    }
}
