//! The `settings` stage, which records whether each component works with its extra settings. A
//! component whose settings are recorded as crashing falls back to the last settings that worked.

use machine_config::ComponentKind;

use super::context::StageContext;
use crate::health::probe::Probe;
use crate::health::trial_rules::{TrialCheckResult, TrialResult, TrialTimeouts};
use crate::reconcile::action::Action;
use crate::reconcile::extra_settings::{
    CrashingExtraSettings, ExtraSettingsHistory, LastGoodExtraSettings,
};
use crate::reconcile::observed::{
    ComponentCrashLoop, ComponentUptime, ExtraSettingsTrialProgress, ObservedExtraSettings,
    ObservedState,
};
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::{ReconcilePlan, Verdict};

pub(super) fn plan_extra_settings_history_update(
    ctx: &StageContext<'_>,
    plan: &ReconcilePlan,
) -> Verdict {
    let Some(settings) = &ctx.observed.extra_settings else {
        return Verdict::Settled;
    };
    let (history, _) = advance_settings_trials(settings, ctx.observed, plan);
    if history == settings.history {
        return Verdict::Settled;
    }
    Verdict::from_actions(vec![Action::RecordSettings { history }])
}

/// Evaluates one observation. Returns the history to store, and the progress that the next
/// reconcile pass continues from.
pub fn advance_settings_trials(
    settings: &ObservedExtraSettings,
    observed: &ObservedState,
    plan: &ReconcilePlan,
) -> (ExtraSettingsHistory, ExtraSettingsTrialProgress) {
    let (mut history, mut trials) = (settings.history.clone(), settings.trials.clone());
    let generation = settings.active.generation;
    for component in ComponentKind::ALL {
        let previous_uptime = trials.uptimes.remove(&component);
        if is_dependency_down(component, settings, observed) {
            continue;
        }
        if let Some(crash_loop) = settings.crash_loops.get(&component) {
            if !trials.just_reverted.contains(&component)
                && revert_settings(&mut history, component, &settings.active, crash_loop)
            {
                trials.just_reverted.insert(component);
            }
            continue;
        }
        trials.just_reverted.remove(&component);
        let restarts = restarts_if_healthy(component, observed, plan)
            .filter(|_| !history.has_crashed_with(component, generation));
        let Some(restarts) = restarts else { continue };
        let uptime = previous_uptime
            .filter(|uptime| (uptime.generation, uptime.restarts) == (generation, restarts))
            .unwrap_or(ComponentUptime {
                generation,
                restarts,
                since: settings.now,
            });
        trials.uptimes.insert(component, uptime);
        let result = TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS.result_if_decided(
            &TrialCheckResult::Passing,
            settings.now.saturating_sub(uptime.since),
        );
        if result == Some(TrialResult::Healthy) {
            let name = component.binary_name().to_owned();
            history.ran.insert(name, settings.active.clone());
        }
    }
    (history, trials)
}

/// Makes a crashing component fall back to other settings. Returns `false` if there are none.
fn revert_settings(
    history: &mut ExtraSettingsHistory,
    component: ComponentKind,
    active: &LastGoodExtraSettings,
    crash_loop: &ComponentCrashLoop,
) -> bool {
    let name = component.binary_name();
    let working = history.ran.get(name);
    if history.has_crashed_with(component, active.generation) {
        // The fallback settings crash too. If they have only worked on another Kubernetes version,
        // run without extra settings.
        let is_untested = working.is_some_and(|working| working.kubernetes != active.kubernetes);
        if is_untested {
            history.ran.remove(name);
        }
        return is_untested;
    }
    if working == Some(active) || !crash_loop.has_other_settings {
        return false;
    }
    let crashing = CrashingExtraSettings {
        generation: active.generation,
        log: crash_loop.log.clone(),
    };
    history.refused.insert(name.to_owned(), crashing);
    true
}

/// Whether the component would crash with any settings: the API server needs etcd, and kubelet
/// needs containerd.
fn is_dependency_down(
    component: ComponentKind,
    settings: &ObservedExtraSettings,
    observed: &ObservedState,
) -> bool {
    match component {
        ComponentKind::ApiServer => !is_etcd_reachable(observed),
        ComponentKind::Kubelet => {
            let runtime = observed.host.units.get("containerd.service");
            let runtime = runtime.and_then(Probe::seen);
            runtime.is_some_and(|unit| unit.active_state != "active")
                || settings
                    .crash_loops
                    .contains_key(&ComponentKind::Containerd)
        }
        _ => false,
    }
}

fn is_etcd_reachable(observed: &ObservedState) -> bool {
    observed.etcd.health == Probe::Seen(()) || observed.etcd.members.seen().is_some()
}

/// Returns the component's restart count, or `None` if the component is not healthy.
fn restarts_if_healthy(
    component: ComponentKind,
    observed: &ObservedState,
    plan: &ReconcilePlan,
) -> Option<u32> {
    let node_ready = observed.kube.node.seen().is_some_and(|node| node.ready);
    let (stage, healthy) = match component {
        ComponentKind::Containerd => (Stage::Runtime, node_ready),
        ComponentKind::Kubelet => (Stage::Kubelet, node_ready),
        ComponentKind::Etcd => (Stage::Etcd, observed.etcd.health == Probe::Seen(())),
        ComponentKind::ApiServer => (Stage::Api, observed.kube.api_server == Probe::Seen(())),
        ComponentKind::ControllerManager | ComponentKind::Scheduler => (
            Stage::Controllers,
            observed.kube.api_server == Probe::Seen(()),
        ),
    };
    // Until the pod is replaced, the process that responds has the previous settings.
    let is_pending = observed
        .kube
        .may_static_pod_be_outdated(component.binary_name());
    if !healthy || is_pending || plan.verdict(stage) != Some(&Verdict::Settled) {
        return None;
    }
    let unit = format!("{component}.service");
    let unit = observed.host.units.get(&unit).and_then(Probe::seen);
    let pod = observed.kube.static_pods.get(component.binary_name());
    unit.map(|unit| unit.restarts).or(pod.copied())
}
