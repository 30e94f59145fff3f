//! The stage that releases the maintenance lock. Its name in status output is `turn`.

use std::time::Duration;

use super::context::StageContext;
use super::maintenance_lock::etcd_members_and_local_member;
use super::{cluster, etcd, etcd_start, pods};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// How long the kubelet may take to notice a changed manifest. Until then, the process that
/// responds may be the old one. The kubelet polls every 20 s.
const MANIFEST_PICKUP: Duration = Duration::from_secs(60);

/// Releases the maintenance lock once nothing on this machine needs it and the machine's etcd
/// member and API server are healthy again.
pub(super) fn plan_maintenance_lock_release(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    let (Some((_, own)), Probe::Seen(observed_lock)) = (
        etcd_members_and_local_member(ctx),
        &observed.etcd.maintenance_lock,
    ) else {
        return Verdict::Settled;
    };
    if observed_lock.maintenance_lock.member != own.id {
        return Verdict::Settled;
    }
    let keep_lock = |why: &str| {
        Verdict::waiting(format!(
            "this machine is still holding the maintenance lock: {why}"
        ))
    };
    if observed.orders.going_down {
        return keep_lock("the machine is about to reboot or shut down");
    }
    if observed.host.on_trial {
        return keep_lock("the machine's trial boot has not passed its health checks yet");
    }
    // The etcd restart is blocked by an unavailable member, and that member may need the lock to
    // come back or to leave.
    let change_picked_up = !observed_lock.maintenance_lock.purpose.is_pod_restart()
        || !ctx.is_within_period_since(MANIFEST_PICKUP, observed_lock.maintenance_lock.since);
    let etcd_has_actions = matches!(etcd::plan_local_etcd_member(ctx), Verdict::Act { .. });
    if change_picked_up && !etcd_has_actions && etcd_start::is_restart_blocked_by_quorum(ctx) {
        return Verdict::from_actions(vec![Action::ReleaseLock {
            seen: observed_lock.clone(),
        }]);
    }
    let planners = [
        etcd::plan_local_etcd_member,
        pods::plan_api_server_manifest,
        cluster::wait_for_local_api_server,
    ];
    if !own.is_responding()
        || planners
            .iter()
            .any(|planner| planner(ctx) != Verdict::Settled)
    {
        return keep_lock("the local etcd member or API server is not yet healthy and up to date");
    }
    if observed_lock.maintenance_lock.purpose.is_pod_restart()
        && ctx.is_within_period_since(MANIFEST_PICKUP, observed_lock.maintenance_lock.since)
    {
        return keep_lock("the kubelet may not have picked up the changed manifest yet");
    }
    // If the new config crashes the kubelet, the responding pods are the old ones and the new
    // manifests are untested. Releasing the lock would let the other machines write the same
    // manifests, and all would start them together when their kubelets recover.
    if observed_lock.maintenance_lock.purpose.is_pod_restart() && is_kubelet_down(ctx) {
        return keep_lock(
            "the kubelet is not running, so it has not picked up the changed manifest",
        );
    }
    // The `static-pods` stage may still stop the outdated pod, which must happen under the lock.
    let is_pending = |name| observed.kube.may_static_pod_be_outdated(name);
    if is_pending("etcd") || is_pending("kube-apiserver") {
        return keep_lock("the pod of etcd or the API server does not match its manifest yet");
    }
    Verdict::from_actions(vec![Action::ReleaseLock {
        seen: observed_lock.clone(),
    }])
}

/// Whether the kubelet is down. A kubelet in a crash loop is briefly active, so this also checks
/// the node's heartbeat, which is missed after 40 s.
fn is_kubelet_down(ctx: &StageContext<'_>) -> bool {
    let unit = ctx.desired.kubelet.as_ref();
    let seen = unit.and_then(|unit| ctx.observed.host.units.get(unit.name)?.seen());
    let node = ctx.observed.kube.node.seen();
    seen.is_some_and(|seen| seen.active_state != "active") || node.is_some_and(|node| node.silent)
}
