//! The `static-pods` stage, which verifies that kubelet follows each change of a manifest.
//!
//! A kubelet that has not reached an API server since its start deletes no pod, and does not start
//! a static pod while an earlier pod of that name is undeleted. A restart makes kubelet forget the
//! earlier pod, but leaves that pod running. The stage therefore stops the outdated pod through
//! containerd first, and then restarts kubelet.
//!
//! Every start of kubelet resets the timeouts and `replaced_since_kubelet_start`, so one manifest
//! change causes at most one restart, and two restarts are at least [`POD_STOP_TIMEOUT`] apart.

use std::time::Duration;

use machine_config::ComponentKind;

use super::context::StageContext;
use super::kubelet_handover::POD_STOP_TIMEOUT;
use super::{kubelet, maintenance_lock, pods};
use crate::etcd::membership::reason_not_to_restart_member;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredUnit;
use crate::reconcile::observed::PendingStaticPod;
use crate::reconcile::verdict::Verdict;

/// How long kubelet may take to create a pod's sandbox. The container's image is pulled afterwards.
pub const POD_CREATION_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn plan_stuck_pod_replacement(ctx: &StageContext<'_>) -> Verdict {
    let unit = ctx.desired.kubelet.as_ref();
    let Some(unit) = unit.filter(|_| !pods::is_stopping_for_operation(ctx)) else {
        return Verdict::Settled;
    };
    let pending = match &ctx.observed.kube.pending_static_pods {
        Probe::Seen(pending) if !pending.is_empty() => pending,
        Probe::Seen(_) | Probe::Absent => return Verdict::Settled,
        Probe::Unreadable(why) => {
            return Verdict::waiting(format!(
                "cannot check whether the static pods match their manifests: {why}"
            ));
        }
    };
    let state_partition = ctx
        .observed
        .host
        .file_systems
        .get("/var")
        .and_then(Probe::seen);
    let is_full =
        state_partition.is_some_and(|space| space.free_bytes == 0 || space.free_files == Some(0));
    let restart = restart_if_kubelet_is_stable(ctx, unit).filter(|_| !is_full);
    let (mut actions, mut needs_restart) = (Vec::new(), false);
    let quorum_risk = reason_to_keep_outdated_etcd(ctx);
    for (name, pod) in pending.iter().filter(|(_, pod)| is_overdue(pod)) {
        if name == "etcd" && quorum_risk.is_some() {
            continue;
        }
        // An outdated pod is better than none if the replacement cannot start.
        if !pod.outdated_sandboxes.is_empty() && (restart.is_some() || !pod.has_manifest) {
            actions.push(Action::StopOutdatedPod {
                name: name.clone(),
                sandboxes: pod.outdated_sandboxes.clone(),
            });
        }
        // After a removal, the restart frees the pod's name for the next manifest. If the wanted
        // pod still runs from before, kubelet does not supervise that pod until it is restarted.
        needs_restart |= pod.replaced_since_kubelet_start;
    }
    actions.extend(restart.filter(|_| needs_restart));
    if !actions.is_empty() {
        return Verdict::from_actions(actions);
    }
    let reasons = pending.iter().map(|(name, pod)| describe(name, pod));
    let reason = reasons.collect::<Vec<_>>().join("; ");
    let hostname = &ctx.desired.hostname;
    if let Some(why) = quorum_risk {
        Verdict::waiting(format!("{reason}, and etcd must keep running: {why}"))
    } else if is_full {
        Verdict::needs_operator(
            format!("{reason}, and the state partition is full"),
            format!("machinectl host usage -n {hostname}"),
        )
    } else if pending.values().any(is_overdue) {
        Verdict::needs_operator(
            reason,
            format!("machinectl logs kubelet --tail 50 -n {hostname}"),
        )
    } else {
        Verdict::waiting(reason)
    }
}

/// Checks the quorum again, because another member may have failed since the manifest was written.
/// A removed manifest and a recovery stop etcd on purpose.
fn reason_to_keep_outdated_etcd(ctx: &StageContext<'_>) -> Option<String> {
    let pod = ctx.observed.kube.pending_static_pod("etcd")?;
    let operation = ctx.observed.orders.etcd.seen();
    let is_plain_restart = pod.has_manifest && operation.is_none_or(|operation| operation.done);
    let (members, local) = maintenance_lock::etcd_members_and_local_member(ctx)?;
    let is_serving = pod.is_outdated_container_running && local.is_responding();
    reason_not_to_restart_member(members, local.id).filter(|_| is_plain_restart && is_serving)
}

fn is_overdue(pod: &PendingStaticPod) -> bool {
    if pod.outdated_sandboxes.is_empty() {
        pod.waited >= POD_CREATION_TIMEOUT
    } else {
        pod.waited >= POD_STOP_TIMEOUT
    }
}

fn describe(name: &str, pod: &PendingStaticPod) -> String {
    if pod.outdated_sandboxes.is_empty() {
        format!("kubelet has not created the {name} pod yet")
    } else {
        format!("kubelet has not stopped the outdated {name} pod yet")
    }
}

/// Returns the action that restarts kubelet with unchanged inputs. Returns `None` if kubelet is down
/// or crashing, or if the `kubelet` stage restarts kubelet in this reconcile pass.
fn restart_if_kubelet_is_stable(ctx: &StageContext<'_>, unit: &DesiredUnit) -> Option<Action> {
    let state = ctx.observed.host.units.get(unit.name)?.seen()?;
    let settings = ctx.observed.extra_settings.as_ref();
    let is_crashing =
        settings.is_some_and(|settings| settings.crash_loops.contains_key(&ComponentKind::Kubelet));
    let will_restart = matches!(
        kubelet::plan_kubelet_start_or_restart(ctx),
        Verdict::Act { .. }
    );
    if state.active_state != "active" || is_crashing || will_restart {
        return None;
    }
    Some(Action::RestartUnit {
        unit: unit.name.to_owned(),
        inputs: state.inputs.clone()?,
    })
}

#[cfg(test)]
mod tests;
