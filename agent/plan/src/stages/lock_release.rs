//! The stage that releases the maintenance lock. Its name in status output is `turn`.

use std::time::Duration;

use super::look::Look;
use super::maintenance_lock::own;
use super::{cluster, etcd, etcd_start, pods};
use crate::action::Action;
use crate::observed::Probe;
use crate::verdict::Verdict;

/// How long the kubelet may take to notice a changed manifest. Until then, the process that
/// responds may be the old one. The kubelet polls every 20 s.
const MANIFEST_PICKUP: Duration = Duration::from_secs(60);

/// Releases the maintenance lock once nothing on this machine needs it and the machine's etcd
/// member and API server are healthy again.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let (Some((_, own)), Probe::Seen(seen)) = (own(look), &observed.etcd.maintenance_lock) else {
        return Verdict::Settled;
    };
    if seen.maintenance_lock.member != own.id {
        return Verdict::Settled;
    }
    let keeps =
        |why: &str| Verdict::wait(format!("this machine is still holding the maintenance lock: {why}"));
    if observed.orders.going_down {
        return keeps("the machine is about to reboot or shut down");
    }
    if observed.host.on_trial {
        return keeps("the machine's trial boot has not passed its health checks yet");
    }
    // The etcd restart is blocked by an unavailable member, and that member may need the lock to
    // come back or to leave.
    let heard = !seen.maintenance_lock.purpose.restarts()
        || !look.within(MANIFEST_PICKUP, seen.maintenance_lock.since);
    let acts = matches!(etcd::plan(look), Verdict::Act { .. });
    if heard && !acts && etcd_start::waits_to_restart(look) {
        return Verdict::act(vec![Action::ReleaseLock { seen: seen.clone() }]);
    }
    let rules = [etcd::plan, pods::control_plane, cluster::api];
    if !own.answers() || rules.iter().any(|rule| rule(look) != Verdict::Settled) {
        return keeps("the local etcd member or API server is not yet healthy and up to date");
    }
    if seen.maintenance_lock.purpose.restarts()
        && look.within(MANIFEST_PICKUP, seen.maintenance_lock.since)
    {
        return keeps("the kubelet may not have picked up the changed manifest yet");
    }
    // If the new config crashes the kubelet, the responding pods are the old ones and the new
    // manifests are untested. Releasing the lock would let the other machines write the same
    // manifests, and all would start them together when their kubelets recover.
    if seen.maintenance_lock.purpose.restarts() && kubelet_is_away(look) {
        return keeps("the kubelet is not running, so it has not picked up the changed manifest");
    }
    Verdict::act(vec![Action::ReleaseLock { seen: seen.clone() }])
}

/// Whether the kubelet is down. A kubelet in a crash loop is briefly active, so this also checks
/// the node's heartbeat, which is missed after 40 s.
fn kubelet_is_away(look: &Look<'_>) -> bool {
    let unit = look.desired.kubelet.as_ref();
    let seen = unit.and_then(|unit| look.observed.host.units.get(unit.name)?.seen());
    let node = look.observed.kube.node.seen();
    seen.is_some_and(|seen| seen.active_state != "active") || node.is_some_and(|node| node.silent)
}
