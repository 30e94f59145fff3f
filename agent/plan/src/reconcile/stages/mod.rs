//! Defines the reconciler's stages, their order and their dependencies, and plans all stages for
//! one reconcile pass.

mod backup;
mod bootstrap_subnets;
mod certs;
mod cluster;
mod context;
mod endpoint;
mod etcd;
mod etcd_address;
mod etcd_bootstrap;
mod etcd_dedicated;
mod etcd_members;
mod etcd_operation;
mod etcd_restart;
mod etcd_size;
mod etcd_start;
mod firewall;
mod host;
mod kubelet;
mod kubelet_handover;
mod leadership;
mod lock_release;
mod maintenance_lock;
mod node;
mod operation;
mod pods;
mod routes;
mod serving;
mod settings;
mod static_pods;
mod takeover;
#[cfg(test)]
mod tests;
mod tunnel;
mod units;
mod versions;

use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::{ReconcilePlan, Verdict};
use context::StageContext;
pub use node::STABILIZATION_PERIOD;
pub use settings::advance_settings_trials;
pub use static_pods::POD_CREATION_TIMEOUT;

type StagePlanner = fn(&StageContext<'_>) -> Verdict;

// Some planners call other planners directly instead of depending on their stages. The kubelet's
// planner checks whether etcd needs an operator's decision, and the lock's planner checks whether
// etcd and the API server are healthy. A stage that is held for an unrelated reason, such as a
// rejected sysctl, must not keep the lock from other machines.
//
// Manifests are written before the kubelet starts, so that it finds them at once; the `api` stage
// checks that the pods run. A stage depends on another only if acting without it would be wrong or
// useless.
const STAGE_TABLE: [(Stage, &[Stage], StagePlanner); 22] = [
    (Stage::Host, &[], host::plan_host_settings),
    // Depends on `host`, because the firewall rules contain the subnets of the node's address.
    (
        Stage::Firewall,
        &[Stage::Host],
        firewall::plan_firewall_and_tunnel_device,
    ),
    (
        Stage::Certs,
        &[Stage::Host],
        certs::plan_ca_files_and_leaf_certs,
    ),
    (
        Stage::Runtime,
        &[Stage::Host],
        units::plan_container_runtime_unit,
    ),
    (
        Stage::Endpoint,
        &[Stage::Certs],
        endpoint::plan_load_balancer_and_vip,
    ),
    (Stage::Etcd, &[Stage::Certs], etcd::plan_local_etcd_member),
    (
        Stage::ControlPlane,
        &[Stage::Etcd],
        pods::plan_api_server_manifest,
    ),
    (
        Stage::Kubelet,
        &[Stage::Certs, Stage::Runtime],
        kubelet::plan_kubelet_start_or_restart,
    ),
    // Does not depend on `etcd` or `kubelet`, because both may be waiting for a pod to be replaced.
    (
        Stage::StaticPods,
        &[Stage::Certs, Stage::Runtime],
        static_pods::plan_stuck_pod_replacement,
    ),
    (
        Stage::Api,
        &[Stage::ControlPlane, Stage::Kubelet],
        cluster::wait_for_local_api_server,
    ),
    // The controllers exit if no API server responds. Started together with it, they would compete
    // for CPU, exit, and then wait for the kubelet's restart backoff.
    (
        Stage::Controllers,
        &[Stage::Api],
        pods::plan_controller_manager_and_scheduler,
    ),
    // The Node object can be read and written some time before the API server reports ready.
    (Stage::Node, &[Stage::Kubelet], node::plan_node_metadata),
    (
        Stage::Network,
        &[Stage::Kubelet],
        node::plan_builtin_pod_network,
    ),
    // Depends on `network`, because these objects let other nodes join, and this node's network
    // must be set up while it is still alone.
    (
        Stage::Cluster,
        &[Stage::Api, Stage::Network],
        cluster::plan_apply_cluster_objects,
    ),
    (
        Stage::Ready,
        &[Stage::Node, Stage::Network],
        node::wait_for_node_ready,
    ),
    // `ready` does not depend on routes, because an unreachable peer is not this node's failure.
    (
        Stage::Routes,
        &[Stage::Network],
        routes::plan_pod_routes_and_proxy_cleanup,
    ),
    // Maintains other machines' etcd members, in case their agents are down.
    (
        Stage::Members,
        &[Stage::Etcd],
        etcd::plan_alarms_learners_and_leader,
    ),
    // Also acts on behalf of other machines.
    (
        Stage::Serving,
        &[Stage::Api],
        serving::plan_csr_approvals_and_role_labels,
    ),
    // Has no dependencies: the planner runs its own checks when there is a lock to release.
    (
        Stage::MaintenanceLock,
        &[],
        lock_release::plan_maintenance_lock_release,
    ),
    // Needs a responding etcd, which the planner checks directly.
    (Stage::Backup, &[], backup::plan_etcd_backup_if_due),
    (Stage::Space, &[], etcd_size::plan_etcd_defragmentation),
    // Has no dependencies, because a machine must be able to reboot even if nothing else works.
    (Stage::Order, &[], operation::plan_drain_and_shutdown),
];

type RecordingStagePlanner = fn(&StageContext<'_>, &ReconcilePlan) -> Verdict;

// These stages store in the ledger whether the other stages' work has succeeded. They read the other
// verdicts instead of depending on those stages, because they must also record a failure.
const RECORDING_STAGES: [(Stage, RecordingStagePlanner); 2] = [
    (
        Stage::Settings,
        settings::plan_extra_settings_history_update,
    ),
    (Stage::Versions, versions::plan_version_pins),
];

/// Plans one reconcile pass and returns a verdict for each stage. The function is pure and total:
/// the same inputs always give the same plan.
pub fn plan_all_stages(
    desired: &DesiredState,
    observed: &ObservedState,
    now: i64,
) -> ReconcilePlan {
    let ctx = StageContext {
        desired,
        observed,
        now,
    };
    let mut stages: Vec<(Stage, Verdict)> = Vec::with_capacity(STAGE_TABLE.len());
    for (stage, needs, planner) in STAGE_TABLE {
        let unsettled = |need: &&Stage| {
            stages
                .iter()
                .any(|(s, verdict)| s == *need && *verdict != Verdict::Settled)
        };
        let verdict = match needs.iter().find(unsettled) {
            Some(by) => Verdict::Held { by: *by },
            None => planner(&ctx),
        };
        stages.push((stage, verdict));
    }
    kubelet_handover::delay_manifest_changes(&ctx, &mut stages);
    let mut plan = ReconcilePlan { stages };
    let recording = RECORDING_STAGES.map(|(stage, planner)| (stage, planner(&ctx, &plan)));
    plan.stages.extend(recording);
    plan
}

/// Returns the verdict of a single stage, ignoring the stage's dependencies.
pub fn plan_single_stage(
    stage: Stage,
    desired: &DesiredState,
    observed: &ObservedState,
    now: i64,
) -> Option<Verdict> {
    if only_updates_ledger(stage) {
        return plan_all_stages(desired, observed, now)
            .verdict(stage)
            .cloned();
    }
    let ctx = StageContext {
        desired,
        observed,
        now,
    };
    let row = STAGE_TABLE.iter().find(|(s, _, _)| *s == stage);
    row.map(|(_, _, planner)| planner(&ctx))
}

/// Returns the stages that must be settled before `stage` runs. `status` and the plan checker use
/// this.
pub fn dependencies_of(stage: Stage) -> &'static [Stage] {
    STAGE_TABLE
        .iter()
        .find(|(s, _, _)| *s == stage)
        .map_or(&[], |(_, needs, _)| needs)
}

/// Whether the stage's only effect is to update a record in the ledger. Such a stage is settled as
/// soon as its action succeeds, and the action is not reported as an event.
pub fn only_updates_ledger(stage: Stage) -> bool {
    RECORDING_STAGES
        .iter()
        .any(|(recording, _)| *recording == stage)
}
