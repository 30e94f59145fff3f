//! Observes the machine for one reconcile pass. Each topic first runs its slow queries, and reads
//! local state only after all responses have arrived.

mod etcd;
mod host;
mod kube;

use machine_plan::facts::HostFacts;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::{ObservedOperations, ObservedState};

use crate::ledger::{BootstrapState, ConfigEntry};
use crate::network::interfaces;
use crate::{Node, boot};

/// The inputs that all topics of one observation share.
struct ObserveContext<'a> {
    node: &'a Node,
    entry: &'a ConfigEntry,
    desired: &'a DesiredState,
    facts: &'a HostFacts,
    bootstrap_requested: bool,
}

impl ObserveContext<'_> {
    /// Whether this control plane still has to find out if a cluster exists, and has no local etcd
    /// member to ask.
    fn is_searching_for_cluster(&self) -> bool {
        self.desired.etcd.elsewhere
            && self.desired.control_planes.is_empty()
            && !self.bootstrap_requested
    }
}

impl Node {
    /// Observes the machine's state. All probes run concurrently, each with its own timeout.
    pub async fn observe(
        &self,
        entry: &ConfigEntry,
        desired: &DesiredState,
        facts: &HostFacts,
    ) -> ObservedState {
        let mut operations = self.observe_operations();
        let context = ObserveContext {
            node: self,
            entry,
            desired,
            facts,
            bootstrap_requested: operations.bootstrap_ordered,
        };
        let (host, etcd, kube) = futures_util::join!(
            host::query_units_and_routes(&context),
            etcd::query_etcd_state(&context),
            kube::query_api_servers(&context)
        );
        // Check both before and after reading the maintenance lock, so that an operation that
        // starts or ends in between is counted.
        operations.going_down |= self.operations.has_open_or_pending_operation();
        let holds_virtual_ip = interfaces::holds_virtual_ip(&entry.bundle.config);
        let etcd = etcd.finish_observation(&context, holds_virtual_ip).await;
        // Observe volumes after etcd's data, so that data on a disk that just disappeared is not
        // considered lost for good.
        let host = host.finish_observation(&context, holds_virtual_ip);
        let kube = kube.finish_observation(&context, &host);

        ObservedState {
            host,
            etcd,
            kube,
            orders: operations,
            version_pins: self.ledger.observe_version_pins(&entry.bundle.config),
            extra_settings: None,
        }
    }

    fn observe_operations(&self) -> ObservedOperations {
        let bootstrap = self.ledger.bootstrap_operation().ok().flatten();
        let bootstrap = bootstrap.as_ref();
        let (etcd, restored, etcd_runs) = self.observe_etcd_operation();
        let (machine, retire) = self.operations.observe_current_operation().unzip();
        ObservedOperations {
            going_down: self.operations.has_open_or_pending_operation(),
            machine,
            retire: retire.unwrap_or_default(),
            etcd,
            restored,
            etcd_runs,
            bootstrap_ordered: bootstrap
                .is_some_and(|operation| operation.state == BootstrapState::Ordered),
            bootstrap_since: bootstrap.map_or(0, |operation| operation.ordered_ms / 1000),
            bootstrap_earlier: bootstrap.is_some_and(|operation| operation.boot != boot::boot_id()),
            bootstrap_done: bootstrap
                .is_some_and(|operation| operation.state == BootstrapState::Done),
        }
    }
}
