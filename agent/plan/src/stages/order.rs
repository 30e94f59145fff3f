//! The `order` stage, which takes the machine out of service for a reboot, shutdown, upgrade or
//! reset. It releases the virtual IP, drains the pods, stops the controllers, stops the API server,
//! and then stops the rest.
//!
//! systemd would stop all of these at once. The API server would then run without etcd while it
//! waits for load balancers to stop using it.

use std::time::Duration;

use super::look::Look;
use super::pods::GOES_DOWN;
use super::{etcd_address, maintenance_lock};
use crate::action::Action;
use crate::files::RenderedFile;
use crate::machine_order::MachineOrder;
use crate::maintenance_lock::{MustStay, may_be_missed, purpose};
use crate::membership::removal_refused;
use crate::observed::{Drain, OpenOrder, Probe, Retire};
use crate::verdict::Verdict;

/// How long a forced operation is left to the API call that requested it, so that the response is
/// sent before the machine goes down.
const ANSWER: Duration = Duration::from_secs(5);

/// How long a safety check may block an operation before the operation is cancelled. This is longer
/// than an etcd election, and shorter than the minute after which an unresponsive etcd is ignored.
const REFUSED: Duration = Duration::from_secs(45);

/// How long one step may keep failing or waiting before the operation is cancelled.
const STUCK: Duration = Duration::from_secs(900);

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let Some(open) = &look.observed.orders.machine else {
        return Verdict::Settled;
    };
    let order = open.order.id.clone();
    let steps = match open.order.force {
        _ if open.committed => return Verdict::wait(GOES_DOWN),
        true if open.idle < ANSWER => return Verdict::wait(GOES_DOWN),
        true => return Verdict::act(vec![Action::GoDown { order }]),
        false => next(look, open),
    };
    match steps.map_or_else(|instead| instead, Verdict::act) {
        Verdict::Blocked { reason, .. } if open.idle >= STUCK => call_off(open, reason),
        _ if open.idle >= STUCK => call_off(open, "the operation's next step keeps failing".to_owned()),
        verdict => verdict,
    }
}

fn next(look: &Look<'_>, open: &OpenOrder) -> Result<Vec<Action>, Verdict> {
    let (desired, order) = (look.desired, || open.order.id.clone());
    let evict = |last: Option<&Drain>| Action::EvictPods {
        order: order(),
        left: last.map(|drain| drain.left.len()),
        held: last.map(|drain| drain.held.clone()).unwrap_or_default(),
        volumes: last.map(|drain| drain.volumes.clone()).unwrap_or_default(),
    };
    let Some(drain) = &open.drain else {
        let mut actions = guarded(look, open)?;
        // Release the virtual IP only if another control plane can take it. Otherwise keep it as
        // long as the local API server runs.
        if desired.control_planes.len() > 1 && desired.virtual_ip.is_some() {
            actions.push(Action::ReleaseVirtualIp { order: order() });
        }
        actions.push(evict(None));
        return Ok(actions);
    };
    if !open.drained() {
        return Ok(vec![evict(Some(drain))]);
    }
    if open.order.budget_seconds > 0 && !drain.held.is_empty() {
        return Err(call_off(open, drain.held.join("; ")));
    }
    // Check again, because other machines may have gone down since the last step.
    let mut actions = guarded(look, open)?;
    let stop = |pods, files: &[RenderedFile]| Action::StopPods {
        order: order(),
        pods,
        manifests: files.iter().map(|file| file.path.clone()).collect(),
    };
    if desired.api_server.is_some() && look.observed.orders.retire < Retire::ApiServer {
        actions.push(stop(Retire::Controllers, &desired.controllers));
        actions.push(stop(Retire::ApiServer, desired.api_server.as_slice()));
    } else {
        actions.extend(leave(look, &open.order));
        actions.push(Action::GoDown { order: order() });
    }
    Ok(actions)
}

/// Runs the etcd safety checks before a disruptive step, and returns the lock actions that must
/// precede the step. If the step may not run yet, the error is the verdict to return instead.
fn guarded(look: &Look<'_>, open: &OpenOrder) -> Result<Vec<Action>, Verdict> {
    let (etcd, order) = (&look.observed.etcd, &open.order);
    let was_member = etcd.data != Probe::Absent || etcd.membership != Probe::Absent;
    // The cluster may be bootstrapped here at any moment, and other machines may then join it.
    if order.verb.leaves() && !was_member && look.observed.orders.bootstrap_ordered {
        return Err(call_off(
            open,
            "this machine has a pending bootstrap request".to_owned(),
        ));
    }
    if order.verb.leaves()
        && look.desired.etcd.start.is_some()
        && was_member
        && etcd.members.seen().is_none()
    {
        let name = &look.desired.hostname;
        return Err(Verdict::blocked(
            "cannot leave etcd: no voting member is responding",
            format!(
                "cancel the reset with machinectl cancel -n {name}; if the cluster no longer exists: machinectl reset --force -n {name}"
            ),
        ));
    }
    let (mut wanted, mut refused) = (order.verb.purpose(), None);
    if let Some((members, own)) = maintenance_lock::own(look) {
        wanted = purpose(wanted, own.id, etcd.maintenance_lock.seen());
        refused = match order.verb.leaves() {
            // A member that matches only by name may belong to another machine.
            true if etcd.data != Probe::Absent && leave(look, order).is_none() => Some(format!(
                "cannot confirm that etcd member {} belongs to this machine: the member has a different address",
                own.shown()
            )),
            true => removal_refused(members, own.id),
            // The local member is already down.
            false if etcd.data == Probe::Absent && !own.answers() => return Ok(Vec::new()),
            false => may_be_missed(own.id, members, &etcd.maintenance_lock)
                .err()
                .map(MustStay::why),
        };
    }
    let first = match refused {
        Some(why) => Err(Verdict::wait(why)),
        None => maintenance_lock::before(look, wanted, Some(&order.id), "cannot take the machine out of service"),
    };
    first.map_err(|instead| match instead {
        Verdict::Blocked { reason, .. } if open.idle >= REFUSED => call_off(open, reason),
        instead => instead,
    })
}

/// Returns the action that removes this machine's etcd member, if the operation requires that and
/// the member is still listed.
fn leave(look: &Look<'_>, order: &MachineOrder) -> Option<Action> {
    let members = look
        .observed
        .etcd
        .members
        .seen()
        .filter(|_| order.verb.leaves())?;
    etcd_address::own(look, members).map(|own| Action::LeaveEtcd {
        id: own.id,
        name: own.shown().to_owned(),
    })
}

fn call_off(open: &OpenOrder, why: String) -> Verdict {
    let order = open.order.id.clone();
    Verdict::act(vec![Action::CallOff { order, why }])
}

#[cfg(test)]
mod tests;
