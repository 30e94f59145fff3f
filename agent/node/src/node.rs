//! The machine as the reconciler uses it: [`Node::observe`] reads its state, and [`Node::execute`] carries out one action of a plan.

mod act;
mod api_access;
mod backups;
mod etcd_member;
pub mod minors;
mod observe;
pub mod orders;
mod serving;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use machine_plan::facts::HostFacts;
use machine_plan::membership::Membership;
use machine_plan::observed::Probe;

use self::orders::Orders;
use crate::etcd::locked_secrets;
use crate::host::systemd;
use crate::kube::{endpoint, kubelet};
use crate::ledger::{Entry, Ledger};
use crate::pki::certs;
use crate::provision::sources;
use crate::{etcd, facts, kube};

/// The machine on which the agent runs. It observes the machine's state and executes planned
/// actions.
pub struct Node {
    systemd: systemd::Systemd,
    kube: Arc<kube::Kube>,
    leaves: certs::LeafCache,
    asked: Arc<kubelet::CertificateRequests>,
    ledger: Arc<Ledger>,
    /// The Kubernetes API at the cluster's endpoint, through which a machine that is not an etcd
    /// member finds the members.
    endpoint: Arc<kube::Kube>,
    endpoint_memory: endpoint::EndpointMemory,
    elsewhere: api_access::Elsewhere,
    etcd: etcd::cluster::EtcdClient,
    data: etcd::data::Data,
    etcd_memory: etcd::memory::EtcdMemory,
    locked_secrets: locked_secrets::LockedSecrets,
    pub(crate) orders: Arc<Orders>,
    /// When the agent last restarted kubelet or replaced a static pod other than etcd, in Unix
    /// seconds.
    renewed: AtomicI64,
}

impl Node {
    /// Creates the node, and removes the leftovers of finished etcd recoveries.
    /// `certificate_requests` tracks the requests for a worker's kubelet certificate.
    pub fn new(
        systemd: systemd::Systemd,
        ledger: Arc<Ledger>,
        asked: Arc<kubelet::CertificateRequests>,
        orders: Arc<Orders>,
    ) -> Self {
        let data = etcd::data::Data::default();
        if let Ok(order) = ledger.etcd_order() {
            let open = order.filter(|order| !order.done);
            data.tidy_up(open.as_ref().map(|order| order.id.as_str()));
        }
        Self {
            systemd,
            asked,
            kube: Arc::default(),
            leaves: certs::LeafCache::default(),
            ledger,
            endpoint: Arc::default(),
            endpoint_memory: endpoint::EndpointMemory::default(),
            elsewhere: api_access::Elsewhere::default(),
            etcd: etcd::cluster::EtcdClient::default(),
            data,
            etcd_memory: etcd::memory::EtcdMemory::default(),
            locked_secrets: locked_secrets::LockedSecrets::default(),
            orders,
            renewed: AtomicI64::new(0),
        }
    }

    /// Collects the host facts that are needed to compute the desired state.
    pub fn facts(&self, entry: &Entry) -> HostFacts {
        HostFacts {
            control_planes: self.ledger.control_planes(),
            seed_network: sources::seed_network::stored(),
            ..facts::look(&entry.bundle.config)
        }
    }

    /// Whether the machine is shutting down, regardless of who requested it.
    pub async fn goes_down(&self) -> bool {
        self.systemd.stops_all().await
    }

    /// Yields an item for each relevant change of a Kubernetes Node, until the API server ends the
    /// watch.
    pub async fn changes(
        &self,
        entry: &Entry,
    ) -> Result<impl futures_util::Stream<Item = ()> + use<>, String> {
        let name = entry.bundle.config.hostname().as_str();
        self.kube.changes(&self.access(entry), name).await
    }
}

fn membership(ledger: &Ledger) -> Probe<Membership> {
    match ledger.membership() {
        Ok(Some(kept)) => Probe::Seen(kept),
        Ok(None) => Probe::Absent,
        Err(error) => Probe::Unreadable(crate::error::chain(&error)),
    }
}
