//! The machine as the reconciler sees it: the one seam between plans and
//! effects. Adapters below are dull: they look, or do one thing, and decide
//! nothing.
//!
//! [`Node::observe`] is one look, and `act.rs` carries out one action of a plan. [`ledger`] is all that a machine remembers, and [`durable`] the
//! only way to its disk. This crate knows neither who asks for an effect nor who is told of it.

mod act;
mod api_access;
pub mod backup;
pub mod boot;
pub mod boot_loader;
pub mod certs;
pub mod clock;
pub mod conditions;
#[cfg(test)]
mod crash_matrix;
pub mod devices;
pub mod disk_space;
pub mod disks;
mod drain;
pub mod durable;
pub mod endpoint;
pub mod error;
pub mod etcd;
pub mod facts;
pub mod files;
mod firmware;
mod fsync;
pub mod hardware_watchdog;
pub mod host;
pub mod host_paths;
pub mod image;
pub mod install;
pub mod journal;
pub mod kernel_arguments;
pub mod kube;
pub mod kubelet;
pub mod kubelet_state;
pub mod ledger;
mod links;
mod locked_secrets;
mod logind;
pub mod minors;
mod observe;
pub mod orders;
pub mod paths;
pub mod pods;
pub mod pressure;
mod probe;
mod programs;
mod proxy;
pub mod reachability;
pub mod release;
pub mod reset;
mod retire;
pub mod rollout;
pub mod routes;
pub mod signer;
pub mod sources;
mod stable_address;
pub mod swap;
pub mod systemd;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;
pub mod trial;
pub mod volumes;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use machine_plan::facts::HostFacts;
use machine_plan::membership::Membership;
use machine_plan::observed::Probe;

use crate::ledger::{Entry, Ledger};
use crate::orders::Orders;
pub use api_access::access;
pub use drain::DrainPreview;
pub use error::NodeError;

/// Hears what happens: to what, and what it is.
pub type Tell = Arc<dyn Fn(&str, String) + Send + Sync>;

/// The real machine.
pub struct Node {
    systemd: systemd::Systemd,
    kube: Arc<kube::Kube>,
    leaves: certs::LeafCache,
    asked: Arc<kubelet::CertificateRequests>,
    ledger: Arc<Ledger>,
    /// The cluster's API where its endpoint leads: how a machine that is no member finds those
    /// that are.
    endpoint: Arc<kube::Kube>,
    endpoint_memory: endpoint::EndpointMemory,
    elsewhere: api_access::Elsewhere,
    etcd: etcd::cluster::EtcdClient,
    data: etcd::data::Data,
    etcd_memory: etcd::memory::EtcdMemory,
    locked_secrets: locked_secrets::LockedSecrets,
    orders: Arc<Orders>,
    /// See [`machine_plan::observed::KubeSeen::renewed`].
    renewed: AtomicI64,
}

impl Node {
    /// Connects to the system bus. `asked`: what is known of a worker kubelet's certificate.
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

    /// What the host says of itself, before anything is desired of it.
    pub fn facts(&self, entry: &Entry) -> HostFacts {
        HostFacts {
            control_planes: self.ledger.control_planes(),
            seed_network: sources::seed_network::stored(),
            ..facts::look(&entry.bundle.config)
        }
    }

    /// Whether the machine goes down, whoever has told it to.
    pub async fn goes_down(&self) -> bool {
        self.systemd.stops_all().await
    }

    /// Changes of nodes, until the API server ends the watch.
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

#[cfg(test)]
mod tests {
    mod firewall;
    mod stored;
}
