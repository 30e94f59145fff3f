//! Carries out the operator's etcd operations on this machine: recover, leave and discard. Every
//! step is derived from observations, so any step may be interrupted. Existing data is moved aside
//! and never deleted.

use std::time::Duration;

use super::context::StageContext;
use super::etcd_address::find_local_member;
use super::{etcd_start, maintenance_lock, pods};
use crate::etcd::maintenance_lock::LockPurpose;
use crate::etcd::membership::reason_not_to_remove_member;
use crate::etcd::operation::{EtcdOperation, EtcdOperationKind, RecoverySource};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::observed::EtcdRestoreProgress;
use crate::reconcile::verdict::Verdict;

/// Returns the verdict for an etcd operation, or `None` if the operation is finished and no longer
/// affects the `etcd` stage.
pub(super) fn plan_requested_etcd_operation(
    ctx: &StageContext<'_>,
    operation: &EtcdOperation,
) -> Option<Verdict> {
    match &operation.verb {
        EtcdOperationKind::Leave if operation.done => Some(Verdict::needs_operator(
            format!(
                "this machine left etcd at an operator's request (operation {})",
                operation.id
            ),
            format!("machinectl etcd join -n {}", ctx.desired.hostname),
        )),
        _ if operation.done => None,
        EtcdOperationKind::Recover(source) => Some(recover(ctx, operation, source)),
        EtcdOperationKind::Leave => Some(leave(ctx, operation)),
        EtcdOperationKind::Discard => Some(set_data_aside(ctx, operation)),
    }
}

/// How long after boot a machine waits for other etcd members before it carries out a recovery or
/// an old bootstrap request from an earlier boot. Other members may have regained power at the same
/// time, and slow machines need minutes to start etcd.
pub(super) const PEER_STARTUP_WAIT: Duration = Duration::from_secs(300);

/// Plans the next step of an etcd recovery. The old data stays in place until the restored data is
/// complete.
fn recover(ctx: &StageContext<'_>, operation: &EtcdOperation, source: &RecoverySource) -> Verdict {
    let finish = || Action::FinishEtcdOrder {
        order: operation.id.clone(),
    };
    if ctx.observed.orders.restored == EtcdRestoreProgress::InPlace {
        return Verdict::from_actions(vec![finish()]);
    }
    let from_earlier_boot = operation.boot != ctx.observed.host.boot;
    if !operation.force && from_earlier_boot && ctx.observed.host.up < PEER_STARTUP_WAIT {
        return Verdict::needs_operator(
            format!(
                "this machine has rebooted since the etcd recovery was requested: waiting {} s in case other etcd members come back too",
                PEER_STARTUP_WAIT.as_secs()
            ),
            format!(
                "cancel the recovery with machinectl etcd join -n {0}; if the other members are \
                 permanently gone, skip the wait: repeat machinectl etcd recover -n {0} with --force",
                ctx.desired.hostname
            ),
        );
    }
    if let Some(verdict) = stop_control_plane(ctx) {
        return verdict;
    }
    match ctx.observed.orders.restored {
        EtcdRestoreProgress::Nothing => Verdict::from_actions(vec![Action::RestoreEtcd {
            order: operation.id.clone(),
            from: source.clone(),
            name: ctx.desired.hostname.clone(),
            peer_url: ctx.desired.etcd.peer_url.clone(),
        }]),
        EtcdRestoreProgress::Whole | EtcdRestoreProgress::InPlace => Verdict::from_actions(vec![
            Action::PlaceEtcd {
                order: operation.id.clone(),
            },
            finish(),
        ]),
    }
}

/// Plans the next step of leaving etcd. The member is removed from the list first, while it is
/// still possible to check that the others keep quorum.
fn leave(ctx: &StageContext<'_>, operation: &EtcdOperation) -> Verdict {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let (data, membership, absent) = (
        &observed.etcd.data,
        &observed.etcd.membership,
        Probe::Absent,
    );
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // After a reboot, the others may need this member's vote to remove it.
        Probe::Unreadable(_) if etcd_start::needs_start_or_restart(ctx) => {
            return etcd_start::plan_start_with_existing_data(ctx);
        }
        Probe::Unreadable(why) => {
            return Verdict::waiting(format!(
                "cannot leave etcd until a voting member responds: {why}"
            ));
        }
        // The data and membership were already set aside, and a bootstrap is pending here, so no
        // member list exists. Only marking the operation as done remains.
        Probe::Absent
            if observed.orders.bootstrap_ordered
                && (data, membership) == (&absent, &Probe::Absent) =>
        {
            return set_data_aside(ctx, operation);
        }
        Probe::Absent => {
            return Verdict::waiting("cannot leave etcd until a voting member is found");
        }
    };
    let Some(local) = find_local_member(ctx, members) else {
        return set_data_aside(ctx, operation);
    };
    let wait_verdict = match (
        reason_not_to_remove_member(members, local.id),
        require_lock_to_leave(ctx, operation),
    ) {
        (None, Ok(mut actions)) => {
            actions.push(Action::LeaveEtcd {
                id: local.id,
                name: local.display_name().to_owned(),
            });
            return Verdict::from_actions(actions);
        }
        // The next step is to acquire the maintenance lock.
        (None, Err(verdict)) => verdict,
        (Some(why), _) => Verdict::needs_operator(
            format!("cannot leave etcd: {why}"),
            format!(
                "start the other etcd members, or cancel leaving with: machinectl etcd join -n {}",
                desired.hostname
            ),
        ),
    };
    match wait_verdict {
        act @ Verdict::Act { .. } => act,
        // Start the local member while waiting, because the cluster may need its vote to make
        // progress.
        _ if etcd_start::is_stopped_with_data(ctx) => {
            etcd_start::plan_start_with_existing_data(ctx)
        }
        wait_verdict => wait_verdict,
    }
}

/// Requires the maintenance lock for leaving, unless the member has no data. Such a member is
/// already unavailable, and the lock's holder may need it removed in order to finish.
fn require_lock_to_leave(
    ctx: &StageContext<'_>,
    operation: &EtcdOperation,
) -> Result<Vec<Action>, Verdict> {
    match ctx.observed.etcd.data {
        Probe::Absent => Ok(Vec::new()),
        _ => maintenance_lock::plan_lock_acquire_or_renew(
            ctx,
            LockPurpose::Leave,
            Some(&operation.id),
            "cannot leave etcd yet",
        ),
    }
}

fn set_data_aside(ctx: &StageContext<'_>, operation: &EtcdOperation) -> Verdict {
    if let Some(verdict) = stop_control_plane(ctx) {
        return verdict;
    }
    let operation = operation.id.clone();
    // Finish a bootstrap that has already created data. Otherwise the request would bootstrap a
    // second cluster once the data is gone.
    let was_bootstrapped =
        ctx.observed.orders.bootstrap_ordered && ctx.observed.etcd.data == Probe::Seen(());
    let mut actions = vec![Action::FinishBootstrap; usize::from(was_bootstrapped)];
    actions.push(Action::SetEtcdAside {
        order: operation.clone(),
    });
    actions.push(Action::FinishEtcdOrder { order: operation });
    Verdict::from_actions(actions)
}

/// Returns the next step in stopping the local control plane, or `None` once everything has
/// stopped. The API server stops before etcd, so that one process never serves two different data
/// sets.
fn stop_control_plane(ctx: &StageContext<'_>) -> Option<Verdict> {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let clients = desired.controllers.iter().chain(&desired.api_server);
    let clients = pods::plan_manifest_removals(ctx, clients);
    if !clients.is_empty() {
        return Some(Verdict::from_actions(clients));
    }
    if observed.kube.api_server != Probe::Absent {
        return Some(Verdict::waiting("waiting for the local API server to stop"));
    }
    let etcd = etcd_start::plan_etcd_stop(ctx);
    if !etcd.is_empty() {
        return Some(Verdict::from_actions(etcd));
    }
    match &observed.orders.etcd_runs {
        Probe::Absent => None,
        Probe::Seen(()) => Some(Verdict::waiting(
            "waiting for the local etcd member to stop",
        )),
        Probe::Unreadable(why) => Some(Verdict::waiting(format!(
            "cannot check whether the local etcd member has stopped: {why}"
        ))),
    }
}

#[cfg(test)]
mod tests;
