//! The `order` stage, which takes the machine out of service for a reboot, shutdown, upgrade or
//! reset. It releases the virtual IP, drains the pods, stops the controllers, stops the API server,
//! and then stops the rest.
//!
//! systemd would stop all of these at once. The API server would then run without etcd while it
//! waits for load balancers to stop using it.

use std::time::Duration;

use super::context::StageContext;
use super::pods::GOING_DOWN_MESSAGE;
use super::{etcd_address, maintenance_lock};
use crate::etcd::maintenance_lock::{
    DowntimeRefusal, check_downtime_allowed, lock_purpose_to_store,
};
use crate::etcd::membership::reason_not_to_remove_member;
use crate::health::probe::Probe;
use crate::kube::drain::DrainProgress;
use crate::operation::MachineOperation;
use crate::reconcile::action::Action;
use crate::reconcile::observed::{PendingOperation, StoppedControlPlanePods};
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

/// How long a forced operation is left to the API call that requested it, so that the response is
/// sent before the machine goes down.
const FORCED_RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// How long a safety check may block an operation before the operation is cancelled. This is longer
/// than an etcd election, and shorter than the minute after which an unresponsive etcd is ignored.
const SAFETY_CHECK_TIMEOUT: Duration = Duration::from_secs(45);

/// How long one step may keep failing or waiting before the operation is cancelled.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) fn plan_drain_and_shutdown(ctx: &StageContext<'_>) -> Verdict {
    let Some(open) = &ctx.observed.orders.machine else {
        return Verdict::Settled;
    };
    let operation_id = open.order.id.clone();
    if open.committed || (open.order.force && open.idle < FORCED_RESPONSE_GRACE) {
        return Verdict::waiting(GOING_DOWN_MESSAGE);
    }
    if open.order.force {
        return Verdict::from_actions(vec![Action::GoDown {
            order: operation_id,
        }]);
    }
    let steps = next_actions(ctx, open);
    match steps.map_or_else(|instead| instead, Verdict::from_actions) {
        Verdict::Blocked { reason, .. } if open.idle >= STEP_TIMEOUT => {
            cancel_operation(open, reason)
        }
        _ if open.idle >= STEP_TIMEOUT => cancel_operation(
            open,
            "the next step in draining and stopping the machine kept failing until it timed out"
                .to_owned(),
        ),
        verdict => verdict,
    }
}

fn next_actions(ctx: &StageContext<'_>, open: &PendingOperation) -> Result<Vec<Action>, Verdict> {
    let (desired, operation_id) = (ctx.desired, || open.order.id.clone());
    let evict = |last: Option<&DrainProgress>| Action::EvictPods {
        order: operation_id(),
        left: last.map(|drain| drain.left.len()),
        held: last.map(|drain| drain.held.clone()).unwrap_or_default(),
        volumes: last.map(|drain| drain.volumes.clone()).unwrap_or_default(),
    };
    let Some(drain) = &open.drain else {
        let mut actions = check_safe_to_disrupt(ctx, open)?;
        // Release the virtual IP only if another control plane can take it. Otherwise keep it as
        // long as the local API server runs.
        if desired.control_planes.len() > 1 && desired.virtual_ip.is_some() {
            actions.push(Action::ReleaseVirtualIp {
                order: operation_id(),
            });
        }
        actions.push(evict(None));
        return Ok(actions);
    };
    if !open.is_drained() {
        return Ok(vec![evict(Some(drain))]);
    }
    if open.order.budget_seconds > 0 && !drain.held.is_empty() {
        return Err(cancel_operation(open, drain.held.join("; ")));
    }
    // Check again, because other machines may have gone down since the last step.
    let mut actions = check_safe_to_disrupt(ctx, open)?;
    let stop = |pods, files: &[RenderedFile]| Action::StopPods {
        order: operation_id(),
        pods,
        manifests: files.iter().map(|file| file.path.clone()).collect(),
    };
    if desired.api_server.is_some()
        && ctx.observed.orders.retire < StoppedControlPlanePods::ApiServer
    {
        actions.push(stop(
            StoppedControlPlanePods::Controllers,
            &desired.controllers,
        ));
        actions.push(stop(
            StoppedControlPlanePods::ApiServer,
            desired.api_server.as_slice(),
        ));
    } else {
        actions.extend(leave_etcd_action(ctx, &open.order));
        actions.push(Action::GoDown {
            order: operation_id(),
        });
    }
    Ok(actions)
}

/// Runs the etcd safety checks before a disruptive step, and returns the lock actions that must
/// precede the step. If the step may not run yet, the error is the verdict to return instead.
fn check_safe_to_disrupt(
    ctx: &StageContext<'_>,
    open: &PendingOperation,
) -> Result<Vec<Action>, Verdict> {
    let (etcd, operation) = (&ctx.observed.etcd, &open.order);
    let was_member = etcd.data != Probe::Absent || etcd.membership != Probe::Absent;
    // The cluster may be bootstrapped here at any moment, and other machines may then join it.
    if operation.verb.leaves_etcd_cluster() && !was_member && ctx.observed.orders.bootstrap_ordered
    {
        return Err(cancel_operation(
            open,
            "this machine has a pending bootstrap request".to_owned(),
        ));
    }
    if operation.verb.leaves_etcd_cluster()
        && ctx.desired.etcd.start.is_some()
        && was_member
        && etcd.members.seen().is_none()
    {
        let name = &ctx.desired.hostname;
        return Err(Verdict::needs_operator(
            "cannot leave etcd: no voting member is responding",
            format!(
                "cancel the reset with machinectl cancel -n {name}; if the cluster no longer exists: machinectl reset --force -n {name}"
            ),
        ));
    }
    let (mut lock_purpose, mut refused) = (operation.verb.lock_purpose(), None);
    if let Some((members, own)) = maintenance_lock::etcd_members_and_local_member(ctx) {
        lock_purpose = lock_purpose_to_store(lock_purpose, own.id, etcd.maintenance_lock.seen());
        refused = if operation.verb.leaves_etcd_cluster() {
            // A member that matches only by name may belong to another machine.
            if etcd.data != Probe::Absent && leave_etcd_action(ctx, operation).is_none() {
                Some(format!(
                    "cannot confirm that etcd member {} belongs to this machine: the member has a different address",
                    own.display_name()
                ))
            } else {
                reason_not_to_remove_member(members, own.id)
            }
        } else if etcd.data == Probe::Absent && !own.is_responding() {
            // The local member is already down.
            return Ok(Vec::new());
        } else {
            check_downtime_allowed(own.id, members, &etcd.maintenance_lock)
                .err()
                .map(DowntimeRefusal::into_message)
        };
    }
    let lock_actions = match refused {
        Some(why) => Err(Verdict::waiting(why)),
        None => maintenance_lock::plan_lock_acquire_or_renew(
            ctx,
            lock_purpose,
            Some(&operation.id),
            "cannot take the machine out of service",
        ),
    };
    lock_actions.map_err(|verdict| match verdict {
        Verdict::Blocked { reason, .. } if open.idle >= SAFETY_CHECK_TIMEOUT => {
            cancel_operation(open, reason)
        }
        verdict => verdict,
    })
}

/// Returns the action that removes this machine's etcd member, if the operation requires that and
/// the member is still listed.
fn leave_etcd_action(ctx: &StageContext<'_>, operation: &MachineOperation) -> Option<Action> {
    let members = ctx
        .observed
        .etcd
        .members
        .seen()
        .filter(|_| operation.verb.leaves_etcd_cluster())?;
    etcd_address::find_local_member(ctx, members).map(|own| Action::LeaveEtcd {
        id: own.id,
        name: own.display_name().to_owned(),
    })
}

fn cancel_operation(open: &PendingOperation, why: String) -> Verdict {
    let operation_id = open.order.id.clone();
    Verdict::from_actions(vec![Action::CallOff {
        order: operation_id,
        why,
    }])
}

#[cfg(test)]
mod tests;
