//! Checks a change of `cluster.takeover` against the cluster's current Nodes and etcd members.

use machine_config::MachineConfig;
use machine_node::ledger::Ledger;
use machine_plan::reconcile::config_change::takeover::{
    ClusterMachines, check_kept_workers, check_same_minor_versions, check_section_added,
    check_section_is_permanent, check_section_removed,
};
use tonic::Status;

use crate::api::{NodeControl, convert};

/// Refuses an unsafe change to a takeover. The section has no effect on workers, so they accept any
/// change.
pub(super) async fn check_takeover_change(
    ledger: &Ledger,
    new: &MachineConfig,
    try_mode: bool,
    control: &dyn NodeControl,
) -> Result<(), Status> {
    let Some(current) = ledger.active_config() else {
        return Ok(());
    };
    let old = &current.bundle.config;
    if !old.role().is_control_plane() {
        return Ok(());
    }
    check_section_is_permanent(old.takeover(), new.takeover(), try_mode)
        .map_err(convert::config_conflict_status)?;
    // Until its API server has run, a machine accepts the corrections that it needs to join.
    let has_joined = ledger.pinned_versions().is_kubernetes_pinned()
        || matches!(ledger.bootstrap_operation(), Ok(Some(_)));
    let checked = match (old.takeover(), new.takeover()) {
        (None, Some(added)) if has_joined => {
            check_section_added(added, &list_machines(old, control).await?)
        }
        (Some(removed), None) => {
            let cluster = list_machines(old, control).await?;
            check_section_removed(removed, &cluster, try_mode)
                .and_then(|()| check_kept_workers(new, &cluster.kept_workers))
        }
        _ => Ok(()),
    };
    checked.map_err(convert::config_conflict_status)?;
    if has_joined || new.takeover().is_none() {
        check_same_minor_versions(old, &ledger.resolve_config_versions(new.clone()))
            .map_err(convert::config_conflict_status)?;
    }
    Ok(())
}

async fn list_machines(
    config: &MachineConfig,
    control: &dyn NodeControl,
) -> Result<ClusterMachines, Status> {
    let mut cluster = ClusterMachines::default();
    for node in control.list_nodes().await.map_err(cannot_check)? {
        if node.runs_machined {
            cluster.new_nodes.push(node.name);
        } else if let Some(worker) = node.kept_worker {
            cluster.kept_workers.push(worker);
        } else {
            cluster.old_nodes.push(node.name);
        }
    }
    if config.has_etcd_member() {
        cluster.members = control.list_members().await.map_err(cannot_check)?;
    }
    Ok(cluster)
}

fn cannot_check(why: anyhow::Error) -> Status {
    convert::config_field_conflict_status(
        "cluster.takeover",
        format!("cannot check whether the cluster has old machines: {why:#}"),
        "retry when this machine's API server and etcd respond; to leave a takeover, run machinectl reset",
    )
}
