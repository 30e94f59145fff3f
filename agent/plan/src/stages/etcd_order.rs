//! What a person has ordered about this machine's member of etcd. Each step is decided from what is
//! seen, so that any of them can be cut short; what was there before is kept aside, never deleted.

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

/// The verdict, where an order has something to say.
pub(super) fn plan(look: &Look<'_>, order: &EtcdOrder) -> Option<Verdict> {
    match &order.verb {
        EtcdVerb::Leave if order.done => Some(Verdict::blocked(
            format!("this machine left etcd by order ({})", order.id),
            format!("machinectl etcd join -n {}", look.desired.hostname),
        )),
        _ if order.done => None,
        EtcdVerb::Recover(source) => Some(recover(look, order, source)),
        EtcdVerb::Leave => Some(leave(look, order)),
        EtcdVerb::Discard => Some(put_aside(look, order)),
    }
}

/// For how much of a boot a recovery that was ordered before it is put off. The power that went in between
/// may have brought other members back with this machine: until their etcd serves, which takes minutes where
/// machines are slow, their silence says nothing.
pub(super) const LISTENS: Duration = Duration::from_secs(300);

/// The old data stays where it is until the new is whole.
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
                "this machine has started since it was told to recover etcd: it waits {} s for members that \
                 may come back too",
                LISTENS.as_secs()
            ),
            format!(
                "machinectl etcd join -n {0} calls the recovery off; machinectl etcd recover --force -n {0} does \
                 not wait, where the others are gone for good",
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

/// Out of the list first, while the others can say whether they outlive it.
fn leave(look: &Look<'_>, order: &EtcdOrder) -> Verdict {
    let (observed, desired) = (look.observed, look.desired);
    let (data, kept, gone) = (
        &observed.etcd.data,
        &observed.etcd.membership,
        Probe::Absent,
    );
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // After a reboot this machine's own vote may be the one that the others lack to let it go.
        Probe::Unreadable(_) if etcd_start::is_down(look) => return etcd_start::go_on(look),
        Probe::Unreadable(why) => {
            return Verdict::wait(format!(
                "leaves etcd when a member with a vote answers: {why}"
            ));
        }
        // Its data was set aside, and who it was with it; and a new cluster is to begin here, of which
        // nobody knows yet. What is left is to say that it is done.
        Probe::Absent
            if observed.orders.bootstrap_ordered && (data, kept) == (&gone, &Probe::Absent) =>
        {
            return put_aside(look, order);
        }
        Probe::Absent => return Verdict::wait("leaves etcd when a member with a vote is known"),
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
        // It is the turn that is taken next.
        (None, Err(verdict)) => verdict,
        (Some(why), _) => Verdict::blocked(
            format!("cannot leave etcd: {why}"),
            format!(
                "bring other members up; or call it off: machinectl etcd join -n {}",
                desired.hostname
            ),
        ),
    };
    match waits {
        act @ Verdict::Act { .. } => act,
        // What it waits for may need its vote.
        _ if etcd_start::is_off(look) => etcd_start::go_on(look),
        waits => waits,
    }
}

/// Who has no data any more is away already, and another may need it out of the list to be done with its
/// own turn.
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
    // The cluster that was ordered here had begun: without its data the order would begin another.
    let begun =
        look.observed.orders.bootstrap_ordered && look.observed.etcd.data == Probe::Seen(());
    let mut actions = vec![Action::FinishBootstrap; usize::from(begun)];
    actions.push(Action::SetEtcdAside {
        order: order.clone(),
    });
    actions.push(Action::FinishEtcdOrder { order });
    Verdict::act(actions)
}

/// What has to be done, or waited for, until nothing of the control plane runs here. The API server
/// goes first: it must never serve one state after another.
fn stopped(look: &Look<'_>) -> Option<Verdict> {
    let (observed, desired) = (look.observed, look.desired);
    let clients = desired.controllers.iter().chain(&desired.api_server);
    let clients = pods::removals(look, clients);
    if !clients.is_empty() {
        return Some(Verdict::act(clients));
    }
    if observed.kube.api_server != Probe::Absent {
        return Some(Verdict::wait("waits until the API server here has stopped"));
    }
    let etcd = etcd_start::stop(look);
    if !etcd.is_empty() {
        return Some(Verdict::act(etcd));
    }
    match &observed.orders.etcd_runs {
        Probe::Absent => None,
        Probe::Seen(()) => Some(Verdict::wait("waits until etcd here has stopped")),
        Probe::Unreadable(why) => Some(Verdict::wait(format!(
            "cannot tell whether etcd here has stopped: {why}"
        ))),
    }
}

#[cfg(test)]
mod tests;
