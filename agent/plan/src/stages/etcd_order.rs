//! Carries out the operator's etcd operations on this machine: recover, leave and discard. Every
//! step is derived from observations, so any step may be interrupted. Existing data is moved aside
//! and never deleted.

use std::time::Duration;

use super::etcd_address::own;
use super::look::Look;
use super::{etcd_start, maintenance_lock, pods};
use crate::action::Action;
use crate::maintenance_lock::Purpose;
use crate::membership::removal_refused;
use crate::observed::{Probe, Restored};
use crate::order::{EtcdOrder, EtcdVerb, RecoverySource};
use crate::verdict::Verdict;

/// Returns the verdict for an etcd operation, or `None` if the operation is finished and no longer
/// affects the `etcd` stage.
pub(super) fn plan(look: &Look<'_>, order: &EtcdOrder) -> Option<Verdict> {
    match &order.verb {
        EtcdVerb::Leave if order.done => Some(Verdict::blocked(
            format!("this machine left etcd at an operator's request (operation {})", order.id),
            format!("machinectl etcd join -n {}", look.desired.hostname),
        )),
        _ if order.done => None,
        EtcdVerb::Recover(source) => Some(recover(look, order, source)),
        EtcdVerb::Leave => Some(leave(look, order)),
        EtcdVerb::Discard => Some(put_aside(look, order)),
    }
}

/// How long after boot a machine waits for other etcd members before it carries out a recovery or
/// an old bootstrap request from an earlier boot. Other members may have regained power at the same
/// time, and slow machines need minutes to start etcd.
pub(super) const LISTENS: Duration = Duration::from_secs(300);

/// Plans the next step of an etcd recovery. The old data stays in place until the restored data is
/// complete.
fn recover(look: &Look<'_>, order: &EtcdOrder, source: &RecoverySource) -> Verdict {
    let finish = || Action::FinishEtcdOrder {
        order: order.id.clone(),
    };
    if look.observed.orders.restored == Restored::InPlace {
        return Verdict::act(vec![finish()]);
    }
    let earlier = order.boot != look.observed.host.boot;
    if !order.force && earlier && look.observed.host.up < LISTENS {
        return Verdict::blocked(
            format!(
                "this machine has rebooted since the etcd recovery was requested: waiting {} s in case other etcd members come back too",
                LISTENS.as_secs()
            ),
            format!(
                "cancel the recovery with machinectl etcd join -n {0}; if the other members are \
                 permanently gone, skip the wait with machinectl etcd recover --force -n {0}",
                look.desired.hostname
            ),
        );
    }
    if let Some(waits) = stopped(look) {
        return waits;
    }
    match look.observed.orders.restored {
        Restored::Nothing => Verdict::act(vec![Action::RestoreEtcd {
            order: order.id.clone(),
            from: source.clone(),
            name: look.desired.hostname.clone(),
            peer_url: look.desired.etcd.peer_url.clone(),
        }]),
        Restored::Whole | Restored::InPlace => Verdict::act(vec![
            Action::PlaceEtcd {
                order: order.id.clone(),
            },
            finish(),
        ]),
    }
}

/// Plans the next step of leaving etcd. The member is removed from the list first, while it is
/// still possible to check that the others keep quorum.
fn leave(look: &Look<'_>, order: &EtcdOrder) -> Verdict {
    let (observed, desired) = (look.observed, look.desired);
    let (data, kept, gone) = (
        &observed.etcd.data,
        &observed.etcd.membership,
        Probe::Absent,
    );
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // After a reboot, the others may need this member's vote to remove it.
        Probe::Unreadable(_) if etcd_start::is_down(look) => return etcd_start::go_on(look),
        Probe::Unreadable(why) => {
            return Verdict::wait(format!(
                "cannot leave etcd until a voting member responds: {why}"
            ));
        }
        // The data and membership were already set aside, and a bootstrap is pending here, so no
        // member list exists. Only marking the operation as done remains.
        Probe::Absent
            if observed.orders.bootstrap_ordered && (data, kept) == (&gone, &Probe::Absent) =>
        {
            return put_aside(look, order);
        }
        Probe::Absent => return Verdict::wait("cannot leave etcd until a voting member is found"),
    };
    let Some(own) = own(look, members) else {
        return put_aside(look, order);
    };
    let waits = match (removal_refused(members, own.id), under_lock(look, order)) {
        (None, Ok(mut actions)) => {
            actions.push(Action::LeaveEtcd {
                id: own.id,
                name: own.shown().to_owned(),
            });
            return Verdict::act(actions);
        }
        // The next step is to acquire the maintenance lock.
        (None, Err(verdict)) => verdict,
        (Some(why), _) => Verdict::blocked(
            format!("cannot leave etcd: {why}"),
            format!(
                "start the other etcd members, or cancel leaving with: machinectl etcd join -n {}",
                desired.hostname
            ),
        ),
    };
    match waits {
        act @ Verdict::Act { .. } => act,
        // Start the local member while waiting, because the cluster may need its vote to make
        // progress.
        _ if etcd_start::is_off(look) => etcd_start::go_on(look),
        waits => waits,
    }
}

/// Requires the maintenance lock for leaving, unless the member has no data. Such a member is
/// already unavailable, and the lock's holder may need it removed in order to finish.
fn under_lock(look: &Look<'_>, order: &EtcdOrder) -> Result<Vec<Action>, Verdict> {
    match look.observed.etcd.data {
        Probe::Absent => Ok(Vec::new()),
        _ => maintenance_lock::before(
            look,
            Purpose::Leave,
            Some(&order.id),
            "cannot leave etcd yet",
        ),
    }
}

fn put_aside(look: &Look<'_>, order: &EtcdOrder) -> Verdict {
    if let Some(waits) = stopped(look) {
        return waits;
    }
    let order = order.id.clone();
    // Finish a bootstrap that has already created data. Otherwise the request would bootstrap a
    // second cluster once the data is gone.
    let begun =
        look.observed.orders.bootstrap_ordered && look.observed.etcd.data == Probe::Seen(());
    let mut actions = vec![Action::FinishBootstrap; usize::from(begun)];
    actions.push(Action::SetEtcdAside {
        order: order.clone(),
    });
    actions.push(Action::FinishEtcdOrder { order });
    Verdict::act(actions)
}

/// Returns the next step in stopping the local control plane, or `None` once everything has
/// stopped. The API server stops before etcd, so that one process never serves two different data
/// sets.
fn stopped(look: &Look<'_>) -> Option<Verdict> {
    let (observed, desired) = (look.observed, look.desired);
    let clients = desired.controllers.iter().chain(&desired.api_server);
    let clients = pods::removals(look, clients);
    if !clients.is_empty() {
        return Some(Verdict::act(clients));
    }
    if observed.kube.api_server != Probe::Absent {
        return Some(Verdict::wait("waiting for the local API server to stop"));
    }
    let etcd = etcd_start::stop(look);
    if !etcd.is_empty() {
        return Some(Verdict::act(etcd));
    }
    match &observed.orders.etcd_runs {
        Probe::Absent => None,
        Probe::Seen(()) => Some(Verdict::wait("waiting for the local etcd member to stop")),
        Probe::Unreadable(why) => Some(Verdict::wait(format!(
            "cannot check whether the local etcd member has stopped: {why}"
        ))),
    }
}

#[cfg(test)]
mod tests;
