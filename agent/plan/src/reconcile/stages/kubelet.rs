//! The `kubelet` stage, which decides when the kubelet may start, with which credentials, and
//! whether to drain the node before a restart.

use std::time::Duration;

use machine_config::Role;

use super::context::{StageContext, plan_changed_file_writes};
use super::units::{
    is_unit_up_to_date, may_be_running, plan_unit_files_and_start, was_started_with_inputs,
};
use super::{etcd, kubelet_handover};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredUnit;
use crate::reconcile::verdict::Verdict;
use crate::render::KUBELET_FLAGS_PATH;
use crate::upgrade::minor_versions::{VersionedComponent, skew};

/// The shortest time between two restarts for a certificate from a replaced CA. A controller manager
/// that still signs with that CA would otherwise cause a restart loop.
const CERTIFICATE_RESTART_DELAY: Duration = Duration::from_secs(60);

/// The timeout after which the kubelet restarts although the restarted API server is not ready.
const API_SERVER_RESTART_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Plans the `kubelet` stage. If a restart resets the kubelet's exclusive CPU or memory
/// assignments, the node is drained first, because pods would otherwise share those resources. The
/// drain is skipped if the kubelet is not running, since nothing could stop the pods.
pub(super) fn plan_kubelet_start_or_restart(ctx: &StageContext<'_>) -> Verdict {
    let restarts = |action: &Action| matches!(action, Action::RestartUnit { .. });
    match kubelet_handover::delay_restart_while_pods_stop(ctx, plan_kubelet_unit(ctx)) {
        Verdict::Act { actions } if must_wait_for_api_server(ctx, &actions) => Verdict::waiting(
            "the kubelet will restart once the local API server has restarted and is ready",
        ),
        Verdict::Act { mut actions }
            if ctx.observed.kube.kubelet_gives_anew && actions.iter().any(restarts) =>
        {
            let unit = ctx.desired.kubelet.as_ref();
            let observed_state =
                unit.and_then(|unit| ctx.observed.host.units.get(unit.name)?.seen());
            if observed_state.is_some_and(|observed_state| observed_state.active_state == "active")
            {
                let name = ctx.desired.hostname.clone();
                actions.insert(0, Action::DrainNode { name });
            }
            Verdict::from_actions(actions)
        }
        other => other,
    }
}

/// Whether a kubelet restart for new keys has to wait, because the kubelet's only API server is
/// restarting too. A kubelet that starts without an API server reports its node as not Ready, and
/// does not replace static pods.
///
/// A restart for changed files never waits, because the API server may need that change.
fn must_wait_for_api_server(ctx: &StageContext<'_>, actions: &[Action]) -> bool {
    let (desired, kube) = (ctx.desired, &ctx.observed.kube);
    let ([Action::RestartUnit { unit, .. }], Some(manifest)) = (actions, &desired.api_server)
    else {
        return false;
    };
    let state = ctx.observed.host.units.get(unit).and_then(Probe::seen);
    let is_running =
        state.is_some_and(|state| state.active_state == "active" && state.inputs.is_some());
    let has_one_api_server = desired.kubelet_uses_local_api() || desired.control_planes.len() <= 1;
    let will_restart = !plan_changed_file_writes(ctx.observed, [manifest]).is_empty();
    let is_restarting = ctx.is_within_period_since(API_SERVER_RESTART_TIMEOUT, kube.renewed)
        && (kube.api_server_pod_is_pending || kube.api_server.seen().is_none());
    is_running && has_one_api_server && (will_restart || is_restarting)
}

fn plan_kubelet_unit(ctx: &StageContext<'_>) -> Verdict {
    let Some(unit) = &ctx.desired.kubelet else {
        return Verdict::Settled;
    };
    if ctx.desired.role != Role::Worker {
        // Without a cluster, the kubelet would only send failing requests several times a second.
        let already_started = was_started_with_inputs(ctx, unit.name, &unit.inputs);
        return if already_started || has_control_plane_files(ctx) || is_about_to_join(ctx) {
            plan_start_with_current_certificates(ctx, unit, &unit.inputs)
        } else {
            Verdict::waiting("the kubelet has no control plane pod to run yet")
        };
    }
    if let (Some(cluster), Some(own)) = (
        ctx.observed.kube.cluster_minor,
        ctx.desired
            .component_minor_version(VersionedComponent::Kubelet),
    ) && skew::is_kubelet_too_old(cluster, own)
    {
        return Verdict::needs_operator(
            format!(
                "refusing to start kubelet v1.{own}: it is too old for the cluster's Kubernetes v1.{cluster}"
            ),
            format!(
                "upgrade to a release that includes the cluster's Kubernetes version: machinectl upgrade -n {}",
                ctx.desired.hostname
            ),
        );
    }
    if let Some(refusal) = refuse_newer_kubelet(ctx) {
        return refusal;
    }
    if ctx.observed.kube.outdated_kubelet_certificates.client {
        // The restart waits for the new certificate, so that the kubelet restarts only once.
        return if may_be_running(ctx, unit.name) {
            Verdict::waiting(
                "waiting for a control plane to sign the kubelet's client certificate with the new CA",
            )
        } else {
            let inputs = format!("{} with an outdated certificate", unit.inputs);
            plan_unit_files_and_start(ctx, unit, &inputs)
        };
    }
    let certificate = &ctx.observed.kube.kubelet_certificate;
    let by_token = format!("{} by token", unit.inputs);
    let inputs = match certificate {
        Probe::Seen(()) => &unit.inputs,
        _ => &by_token,
    };
    if !was_started_with_inputs(ctx, unit.name, inputs) {
        match certificate {
            Probe::Seen(()) => {}
            // Without a certificate or an API server to request one from, the kubelet would only
            // crash and restart.
            _ if ctx.observed.kube.endpoint.seen().is_none() => {
                return Verdict::waiting("no API server is responding at the cluster endpoint yet");
            }
            Probe::Absent => {
                return Verdict::waiting(
                    "waiting for a control plane to sign the kubelet's client certificate",
                );
            }
            // The kubelet then requests its certificate from Kubernetes, with a bootstrap token
            // that is valid for one day.
            Probe::Unreadable(_) => {}
        }
    }
    plan_start_with_current_certificates(ctx, unit, inputs)
}

/// Keeps the kubelet running, and restarts it if it has a certificate from a replaced CA. The agent
/// replaces or removes such certificates just before each start.
fn plan_start_with_current_certificates(
    ctx: &StageContext<'_>,
    unit: &DesiredUnit,
    inputs: &str,
) -> Verdict {
    let kube = &ctx.observed.kube;
    let is_registered =
        kube.node.seen().is_some() && was_started_with_inputs(ctx, unit.name, inputs);
    match plan_unit_files_and_start(ctx, unit, inputs) {
        // The inputs are unchanged, so only labels or taints differ. The `node` stage sets those.
        Verdict::Act { mut actions } if is_registered && restarts_only_for_flags(&actions) => {
            actions.pop();
            Verdict::from_actions(actions)
        }
        Verdict::Settled if !kube.outdated_kubelet_certificates.any() => Verdict::Settled,
        Verdict::Settled if ctx.is_within_period_since(CERTIFICATE_RESTART_DELAY, kube.renewed) => {
            Verdict::waiting(
                "the kubelet has received another certificate from the old CA, and will be restarted",
            )
        }
        Verdict::Settled => Verdict::from_actions(vec![Action::RestartUnit {
            unit: unit.name.to_owned(),
            inputs: inputs.to_owned(),
        }]),
        other => other,
    }
}

fn restarts_only_for_flags(actions: &[Action]) -> bool {
    matches!(
        actions,
        [Action::WriteFile { file }, Action::RestartUnit { .. }] if file.path == KUBELET_FLAGS_PATH
    )
}

/// Keeps a new worker from joining with a kubelet that is newer than the API server. The worker would
/// store that version, and could not return to the cluster's. Workers that have joined keep running.
fn refuse_newer_kubelet(ctx: &StageContext<'_>) -> Option<Verdict> {
    let observed = ctx.observed;
    let (cluster, own) = (
        observed.kube.cluster_minor?,
        ctx.desired
            .component_minor_version(VersionedComponent::Kubelet)?,
    );
    let has_joined = observed.kube.has_stored_minors || observed.kube.node.seen().is_some();
    (own > cluster && !has_joined && !observed.host.on_trial).then(|| {
        Verdict::needs_operator(
            format!(
                "refusing to start kubelet v1.{own}: it is newer than the cluster's Kubernetes \
                 v1.{cluster}"
            ),
            format!(
                "set cluster.kubernetesVersion to v1.{cluster} and apply the config; the \
                 machine's image must contain that version"
            ),
        )
    })
}

/// Whether any control plane component has been set up on this machine, which means that a manifest
/// or etcd's argument file exists. etcd is always first.
fn has_control_plane_files(ctx: &StageContext<'_>) -> bool {
    let files = ctx.desired.etcd.start.iter().chain(&ctx.desired.api_server);
    files.into_iter().any(|file| {
        let observed_state = ctx.observed.host.files.get(&file.path);
        observed_state.is_some_and(|observed_state| *observed_state != Probe::Absent)
    })
}

/// Whether the kubelet may start early because this machine is about to join an existing etcd
/// cluster. The node can then register while the machine waits to join.
///
/// Returns `false` until the load balancer leads to a responding API server, because a kubelet that
/// connects too early backs off for seconds. Also returns `false` if the join needs an operator's
/// decision, or if another machine has a Node of this name, which this kubelet would overwrite.
fn is_about_to_join(ctx: &StageContext<'_>) -> bool {
    let needs_operator = |verdict| {
        matches!(
            verdict,
            Verdict::Blocked {
                next_step: Some(_),
                ..
            }
        )
    };
    let node_name_is_free = match &ctx.observed.kube.node {
        Probe::Absent => true,
        Probe::Seen(node) => {
            let known = &node.known_by.addresses;
            known.is_empty()
                || ctx
                    .observed
                    .host
                    .addresses
                    .iter()
                    .any(|ip| known.contains(ip))
        }
        Probe::Unreadable(_) => false,
    };
    let own = ctx.observed.host.node_ip.seen();
    let known = ctx.desired.control_planes.iter().any(|ip| Some(ip) != own);
    let can_reach_api = ctx.desired.load_balancer.as_ref();
    let can_reach_api = match can_reach_api {
        Some(unit) => known && is_unit_up_to_date(ctx, unit),
        None => !ctx.desired.kubelet_uses_local_api(),
    };
    let stacked = ctx.desired.etcd.start.is_some() && ctx.observed.etcd.members.seen().is_some();
    stacked
        && can_reach_api
        && node_name_is_free
        && !needs_operator(etcd::plan_local_etcd_member(ctx))
}
