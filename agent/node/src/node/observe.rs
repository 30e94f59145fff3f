//! Observes the machine for one reconcile pass. Each topic first runs its slow queries, and reads
//! local state only after all responses have arrived.

mod etcd;
mod host;
mod kube;

use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use machine_plan::observed::{Observed, OrdersSeen};

use crate::ledger::{Entry, OrderState};
use crate::network::interfaces;
use crate::{Node, boot};

/// The inputs that all topics of one observation share.
struct Look<'a> {
    node: &'a Node,
    entry: &'a Entry,
    desired: &'a Desired,
    facts: &'a HostFacts,
    bootstrap_ordered: bool,
}

impl Look<'_> {
    /// Whether this control plane still has to find out if a cluster exists, and has no local etcd
    /// member to ask.
    fn seeks_cluster(&self) -> bool {
        self.desired.etcd.elsewhere
            && self.desired.control_planes.is_empty()
            && !self.bootstrap_ordered
    }
}

impl Node {
    /// Observes the machine's state. All probes run concurrently, each with its own timeout.
    pub async fn observe(&self, entry: &Entry, desired: &Desired, facts: &HostFacts) -> Observed {
        let mut orders = self.orders();
        let look = Look {
            node: self,
            entry,
            desired,
            facts,
            bootstrap_ordered: orders.bootstrap_ordered,
        };
        let (host, etcd, kube) =
            futures_util::join!(host::ask(&look), etcd::ask(&look), kube::ask(&look));
        // Check both before and after reading the maintenance lock, so that an operation that
        // starts or ends in between is counted.
        orders.going_down |= self.orders.in_progress();
        let holds_virtual_ip = interfaces::holds_virtual_ip(&entry.bundle.config);
        let etcd = etcd.seen(&look, holds_virtual_ip).await;
        // Observe volumes after etcd's data, so that data on a disk that just disappeared is not
        // considered lost for good.
        let host = host.seen(&look, holds_virtual_ip);
        let kube = kube.seen(&look, &host);

        Observed {
            host,
            etcd,
            kube,
            orders,
        }
    }

    fn orders(&self) -> OrdersSeen {
        let bootstrap = self.ledger.bootstrap_order().ok().flatten();
        let bootstrap = bootstrap.as_ref();
        let (etcd, restored, etcd_runs) = self.etcd_order();
        let (machine, retire) = self.orders.seen().unzip();
        OrdersSeen {
            going_down: self.orders.in_progress(),
            machine,
            retire: retire.unwrap_or_default(),
            etcd,
            restored,
            etcd_runs,
            bootstrap_ordered: bootstrap.is_some_and(|order| order.state == OrderState::Ordered),
            bootstrap_since: bootstrap.map_or(0, |order| order.ordered_ms / 1000),
            bootstrap_earlier: bootstrap.is_some_and(|order| order.boot != boot::boot_id()),
            bootstrap_done: bootstrap.is_some_and(|order| order.state == OrderState::Done),
        }
    }
}
