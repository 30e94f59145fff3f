//! Keeps kubelet restarts and changes of running static pods apart.
//!
//! kubelet stops a static pod only if the same kubelet process has seen the pod's manifest. A pod
//! whose manifest goes just before or after a restart keeps running, and holds its ports.

use std::time::Duration;

use super::context::StageContext;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::Verdict;
use crate::render::STATIC_POD_DIR;

/// The timeout for kubelet to stop an outdated pod. kubelet reads the manifests every 20 s, and
/// kills the container after a grace period of 30 s. Neither time depends on the CPU's speed.
pub(super) const POD_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// The time that a restarted kubelet gets to read the manifests. If kubelet needs longer, the
/// `static-pods` stage stops the outdated pod.
const ADOPTION_PERIOD: Duration = Duration::from_secs(10);

/// Delays the `kubelet` stage's restart while kubelet is stopping a static pod.
pub(super) fn delay_restart_while_pods_stop(ctx: &StageContext<'_>, verdict: Verdict) -> Verdict {
    let mut pending = ctx
        .observed
        .kube
        .pending_static_pods
        .seen()
        .into_iter()
        .flatten();
    let stopping = pending.find(|(_, pod)| {
        let is_known_to_kubelet = pod.replaced_since_kubelet_start;
        is_known_to_kubelet && !pod.outdated_sandboxes.is_empty() && pod.waited < POD_STOP_TIMEOUT
    });
    match stopping {
        Some((name, _)) if restarts_running_kubelet(ctx, &verdict) => Verdict::waiting(format!(
            "the kubelet will restart once it has stopped the outdated {name} pod"
        )),
        _ => verdict,
    }
}

/// Delays each stage that replaces or removes a manifest, if kubelet restarts in this reconcile pass
/// or has just restarted.
pub(super) fn delay_manifest_changes(ctx: &StageContext<'_>, stages: &mut [(Stage, Verdict)]) {
    let (host, kube) = (&ctx.observed.host, &ctx.observed.kube);
    let is_recent = |at| host.up.saturating_sub(at) < ADOPTION_PERIOD;
    // A drain may fail for a long time, and must not hold up the control plane.
    let restarts_at_once = |(_, verdict): &(Stage, Verdict)| {
        let is_drain = |action: &Action| matches!(action, Action::DrainNode { .. });
        restarts_running_kubelet(ctx, verdict) && !actions_of(verdict).iter().any(is_drain)
    };
    if !kube.kubelet_restarted_at.is_some_and(is_recent) && !stages.iter().any(restarts_at_once) {
        return;
    }
    let changes_pod = |action: &Action| {
        let path = match action {
            Action::WriteFile { file } => &file.path,
            Action::RemoveFile { path } => path,
            _ => return false,
        };
        path.starts_with(STATIC_POD_DIR) && matches!(host.files.get(path), Some(Probe::Seen(_)))
    };
    for (_, verdict) in stages {
        if actions_of(verdict).iter().any(changes_pod) {
            *verdict =
                Verdict::waiting("waiting for the restarted kubelet to find its static pods");
        }
    }
}

fn restarts_running_kubelet(ctx: &StageContext<'_>, verdict: &Verdict) -> bool {
    let Some(kubelet) = &ctx.desired.kubelet else {
        return false;
    };
    let state = ctx
        .observed
        .host
        .units
        .get(kubelet.name)
        .and_then(Probe::seen);
    let is_restart = |action: &Action| matches!(action, Action::RestartUnit { unit, .. } if unit == kubelet.name);
    state.is_some_and(|state| state.active_state == "active")
        && actions_of(verdict).iter().any(is_restart)
}

fn actions_of(verdict: &Verdict) -> &[Action] {
    match verdict {
        Verdict::Act { actions } => actions,
        _ => &[],
    }
}
