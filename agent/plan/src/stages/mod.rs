//! The stages, their order and what each needs: the one place that says so.

mod backup;
mod bootstrap_subnets;
mod certs;
mod cluster;
mod endpoint;
mod etcd;
mod etcd_address;
mod etcd_apart;
mod etcd_bootstrap;
mod etcd_members;
mod etcd_order;
mod etcd_restart;
mod etcd_size;
mod etcd_start;
mod firewall;
mod host;
mod kubelet;
mod leadership;
mod lock_release;
mod look;
mod maintenance_lock;
mod node;
mod order;
mod pods;
mod routes;
mod serving;
mod stage;
#[cfg(test)]
mod tests;
mod units;

use crate::desired::Desired;
use crate::observed::Observed;
use crate::verdict::{Plan, Verdict};
use look::Look;
pub use stage::Stage;

type Rule = fn(&Look<'_>) -> Verdict;

// Two rules ask other rules rather than what became of their stages: kubelet's whether a person has to decide about etcd
// first, and the lock's whether etcd and the API server are well. A stage that is held for something else, as a refused
// sysctl, must not keep the lock from the others.
//
// Manifests are written before kubelet starts, so that its first look finds
// them; whether the pods then run is the `api` stage's business. A stage is held
// only where acting without its need would be wrong or useless.
const TABLE: [(Stage, &[Stage], Rule); 21] = [
    (Stage::Host, &[], host::plan),
    // After the host: its rules name the subnets of the node's address.
    (Stage::Firewall, &[Stage::Host], firewall::plan),
    (Stage::Certs, &[Stage::Host], certs::plan),
    (Stage::Runtime, &[Stage::Host], units::runtime),
    (Stage::Endpoint, &[Stage::Certs], endpoint::plan),
    (Stage::Etcd, &[Stage::Certs], etcd::plan),
    (Stage::ControlPlane, &[Stage::Etcd], pods::control_plane),
    (
        Stage::Kubelet,
        &[Stage::Certs, Stage::Runtime],
        kubelet::plan,
    ),
    (
        Stage::Api,
        &[Stage::ControlPlane, Stage::Kubelet],
        cluster::api,
    ),
    // Clients of the API server that end when none answers: started beside it they would take
    // the processor that it starts with, end, and come back after kubelet's pauses.
    (Stage::Controllers, &[Stage::Api], pods::controllers),
    // A node can be read and written some time before the API server calls itself ready.
    (Stage::Node, &[Stage::Kubelet], node::mark),
    (Stage::Network, &[Stage::Kubelet], node::network),
    // After the network: these objects let others join, and until one can, this node is alone.
    (
        Stage::Cluster,
        &[Stage::Api, Stage::Network],
        cluster::objects,
    ),
    (Stage::Ready, &[Stage::Node, Stage::Network], node::ready),
    // After Ready, which needs none: a peer that cannot be reached is no fault of this node.
    (Stage::Routes, &[Stage::Network], routes::plan),
    // Another machine's business, helped with where its own agent is away.
    (Stage::Members, &[Stage::Etcd], etcd::others),
    // Other machines' business too.
    (Stage::Serving, &[Stage::Api], serving::plan),
    // It asks by itself for what it needs, where there is a turn to end.
    (Stage::MaintenanceLock, &[], lock_release::plan),
    // It needs an etcd that answers, and sees for itself whether one does.
    (Stage::Backup, &[], backup::plan),
    (Stage::Space, &[], etcd_size::plan),
    // A machine on which nothing works has to restart all the same.
    (Stage::Order, &[], order::plan),
];

/// One verdict per stage. Pure and total: the same look gives the same plan.
pub fn plan(desired: &Desired, observed: &Observed, now: i64) -> Plan {
    let look = Look {
        desired,
        observed,
        now,
    };
    let mut stages: Vec<(Stage, Verdict)> = Vec::with_capacity(TABLE.len());
    for (stage, needs, rule) in TABLE {
        let unsettled = |need: &&Stage| {
            stages
                .iter()
                .any(|(s, verdict)| s == *need && *verdict != Verdict::Settled)
        };
        let verdict = match needs.iter().find(unsettled) {
            Some(by) => Verdict::Held { by: *by },
            None => rule(&look),
        };
        stages.push((stage, verdict));
    }
    Plan { stages }
}

/// What one stage has to say, whatever it needs.
pub fn verdict(stage: Stage, desired: &Desired, observed: &Observed, now: i64) -> Option<Verdict> {
    let look = Look {
        desired,
        observed,
        now,
    };
    let row = TABLE.iter().find(|(s, _, _)| *s == stage);
    row.map(|(_, _, rule)| rule(&look))
}

/// What a stage needs, for `status` and the plan checker.
pub fn needs(stage: Stage) -> &'static [Stage] {
    TABLE
        .iter()
        .find(|(s, _, _)| *s == stage)
        .map_or(&[], |(_, needs, _)| needs)
}
