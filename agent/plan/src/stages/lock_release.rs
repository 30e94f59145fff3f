//! The end of this machine's turn to be away from the others.

use std::time::Duration;

use super::look::Look;
use super::maintenance_lock::own;
use super::{cluster, etcd, etcd_start, pods};
use crate::action::Action;
use crate::observed::Probe;
use crate::verdict::Verdict;

/// For how long a manifest may be there without kubelet having heard of it: what answers is the old
/// process. It looks by itself every 20 s.
const MANIFEST_PICKUP: Duration = Duration::from_secs(60);

/// The end of this machine's turn, whatever it was for: nothing here wants it any more, and the others
/// can count on this machine again.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let (Some((_, own)), Probe::Seen(seen)) = (own(look), &observed.etcd.maintenance_lock) else {
        return Verdict::Settled;
    };
    if seen.maintenance_lock.member != own.id {
        return Verdict::Settled;
    }
    let keeps =
        |why: &str| Verdict::wait(format!("this machine keeps the maintenance lock: {why}"));
    if observed.orders.going_down {
        return keeps("it goes down");
    }
    if observed.host.on_trial {
        return keeps("it has yet to prove itself with what it was started with");
    }
    // Whom the others lack may need the turn to be back, or to be gone.
    let heard = !seen.maintenance_lock.purpose.restarts()
        || !look.within(MANIFEST_PICKUP, seen.maintenance_lock.since);
    let acts = matches!(etcd::plan(look), Verdict::Act { .. });
    if heard && !acts && etcd_start::waits_to_restart(look) {
        return Verdict::act(vec![Action::ReleaseLock { seen: seen.clone() }]);
    }
    let rules = [etcd::plan, pods::control_plane, cluster::api];
    if !own.answers() || rules.iter().any(|rule| rule(look) != Verdict::Settled) {
        return keeps("its etcd and its API server are not well yet, or not as they should be");
    }
    if seen.maintenance_lock.purpose.restarts()
        && look.within(MANIFEST_PICKUP, seen.maintenance_lock.since)
    {
        return keeps("kubelet may not have heard yet of what is new");
    }
    // What answers may be of before: where kubelet ends with what is new, nobody has run the rest of it. The others
    // would be told the same, and all start it at the moment that kubelets come back.
    if seen.maintenance_lock.purpose.restarts() && kubelet_is_away(look) {
        return keeps("kubelet does not run, and has not heard of what is new");
    }
    Verdict::act(vec![Action::ReleaseLock { seen: seen.clone() }])
}

/// One that ends again and again runs for moments: its node's silence tells, after 40 s.
fn kubelet_is_away(look: &Look<'_>) -> bool {
    let unit = look.desired.kubelet.as_ref();
    let seen = unit.and_then(|unit| look.observed.host.units.get(unit.name)?.seen());
    let node = look.observed.kube.node.seen();
    seen.is_some_and(|seen| seen.active_state != "active") || node.is_some_and(|node| node.silent)
}
