//! The machine as the reconciler uses it: [`Node::observe`] reads its state, and [`Node::execute`] carries out one action of a plan.

mod act;
mod api_access;
mod backups;
mod etcd_member;
mod key_rotation;
pub mod minors;
mod observe;
pub mod operations;
mod serving;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use machine_plan::etcd::membership::EtcdMembershipRecord;
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;

use self::operations::OperationStore;
use crate::conditions::{Condition, ConditionKind};
use crate::etcd::locked_secrets;
use crate::host::systemd;
use crate::kube::pod_verification::StaticPodVerifier;
use crate::kube::{endpoint, kubelet};
use crate::ledger::{ConfigEntry, Ledger};
use crate::network::tunnel::TunnelManager;
use crate::pki::certs;
use crate::provision::{platform, sources};
use crate::upgrade::extension_boot;
use crate::{etcd, facts, kube};

/// The machine on which the agent runs. It observes the machine's state and executes planned
/// actions.
pub struct Node {
    systemd: systemd::Systemd,
    kube: Arc<kube::KubeApi>,
    leaves: certs::LeafInspectionCache,
    certificate_requests: Arc<kubelet::CertRequestFailureTracker>,
    ledger: Arc<Ledger>,
    /// The Kubernetes API at the cluster's endpoint, through which a machine that is not an etcd
    /// member finds the members.
    endpoint: Arc<kube::KubeApi>,
    endpoint_monitor: endpoint::EndpointMonitor,
    api_probes: api_access::BackgroundApiServerProbes,
    etcd: etcd::cluster::EtcdClient,
    etcd_data: etcd::data::EtcdDataDir,
    etcd_history: etcd::memory::EtcdReconcilerState,
    locked_secrets: locked_secrets::UndecryptableSecretsScanner,
    pub(crate) operations: Arc<OperationStore>,
    /// When the agent last restarted kubelet or replaced or removed a static pod other than etcd, in
    /// Unix seconds.
    last_restart: AtomicI64,
    static_pods: StaticPodVerifier,
    tunnel: TunnelManager,
}

impl Node {
    /// Creates the node, and removes the leftovers of finished etcd recoveries.
    /// `certificate_requests` tracks the requests for a worker's kubelet certificate.
    pub fn new(
        systemd: systemd::Systemd,
        ledger: Arc<Ledger>,
        certificate_requests: Arc<kubelet::CertRequestFailureTracker>,
        operations: Arc<OperationStore>,
    ) -> Self {
        let data = etcd::data::EtcdDataDir::default();
        if let Ok(operation) = ledger.etcd_operation() {
            let open = operation.filter(|operation| !operation.done);
            data.remove_stale_restores(open.as_ref().map(|operation| operation.id.as_str()));
        }
        Self {
            systemd,
            certificate_requests,
            kube: Arc::default(),
            leaves: certs::LeafInspectionCache::default(),
            ledger,
            endpoint: Arc::default(),
            endpoint_monitor: endpoint::EndpointMonitor::default(),
            api_probes: api_access::BackgroundApiServerProbes::default(),
            etcd: etcd::cluster::EtcdClient::default(),
            etcd_data: data,
            etcd_history: etcd::memory::EtcdReconcilerState::default(),
            locked_secrets: locked_secrets::UndecryptableSecretsScanner::default(),
            operations,
            last_restart: AtomicI64::new(0),
            static_pods: StaticPodVerifier::default(),
            tunnel: TunnelManager::default(),
        }
    }

    /// Collects the host facts that are needed to compute the desired state.
    pub fn collect_host_facts(&self, entry: &ConfigEntry) -> HostFacts {
        let mut extensions = extension_boot::observe_extensions(&self.ledger).facts();
        let volumes = entry.bundle.config.data_volumes();
        extensions.is_incomplete |=
            !crate::storage::volumes::missing_volume_conditions(volumes).is_empty();
        HostFacts {
            control_planes: self.ledger.control_plane_addresses(),
            peer_addresses: self.ledger.peer_addresses(),
            seed_network: sources::seed_network::stored_seed_network(),
            platform: Box::new(platform::published_facts()),
            extensions,
            ..facts::observe_host(&entry.bundle.config)
        }
    }

    /// Returns the conditions of this machine's extensions.
    pub async fn extension_conditions(&self) -> Vec<Condition> {
        let state = extension_boot::observe_extensions(&self.ledger);
        let mut conditions = crate::extensions::extension_conditions(&self.systemd, &state).await;
        // A shutdown stops the extensions' units, which is not a failure.
        if !conditions.is_empty() && self.is_shutting_down().await {
            conditions.retain(|condition| condition.kind != ConditionKind::ExtensionFailed);
        }
        conditions
    }

    /// Rereads the pod network's WireGuard device for later reconcile passes. Returns whether the
    /// device, a peer or a peer's connection state has changed since the last pass or poll.
    pub async fn poll_tunnel_for_change(&self) -> bool {
        self.tunnel.poll_for_change().await
    }

    /// Whether the machine is shutting down, regardless of who requested it.
    pub async fn is_shutting_down(&self) -> bool {
        self.systemd.is_shutting_down().await
    }

    /// Yields an item for each relevant change of a Kubernetes Node, until the API server ends the
    /// watch.
    pub async fn watch_kubernetes_nodes(
        &self,
        entry: &ConfigEntry,
    ) -> Result<impl futures_util::Stream<Item = ()> + use<>, crate::kube::KubeError> {
        let name = entry.bundle.config.hostname().as_str();
        self.kube
            .watch_nodes(&self.default_cluster_access(entry), name)
            .await
    }
}

fn probe_membership(ledger: &Ledger) -> Probe<EtcdMembershipRecord> {
    match ledger.etcd_membership() {
        Ok(Some(stored)) => Probe::Seen(stored),
        Ok(None) => Probe::Absent,
        Err(error) => Probe::Unreadable(crate::error::format_error_chain(&error)),
    }
}
