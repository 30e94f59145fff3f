//! The `node`, `network` and `ready` stages, which manage this machine's Node object and its
//! built-in pod network.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::{StageContext, plan_changed_file_writes};
use super::{bootstrap_subnets, tunnel};
use crate::extensions::MISSING_EXTENSION_TAINT;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedNode, ObservedState};
use crate::reconcile::verdict::{BlockedCause, Verdict};
use crate::render::files::RenderedFile;
use crate::render::{
    self, ConfigManagedKeys, LEADER_ELECTED_COMPONENTS, MANAGED_KEYS_ANNOTATION, NodePatch,
    REMOVE_WORKER_ROLE_SENTINEL, WORKER_ROLE_ANNOTATION,
};

/// How long changed components must stay up before the change counts as applied. The kubelet
/// notices a manifest within 20 s, and restarts a crashing pod three times in the next 70 s.
pub const STABILIZATION_PERIOD: Duration = Duration::from_secs(90);

pub(super) fn plan_node_metadata(ctx: &StageContext<'_>) -> Verdict {
    if !ctx.desired.role.is_kubernetes_node() {
        return Verdict::Settled;
    }
    let node = match require_registered_node(ctx) {
        Ok(node) => node,
        Err(verdict) => return verdict,
    };
    let desired = ctx.desired;
    let name = desired.hostname.clone();
    let mut actions = Vec::new();
    let mut change = node_metadata_change(desired, node);
    tunnel::update_key_annotation(ctx, node, &mut change);
    if change != NodePatch::default() {
        let name = name.clone();
        actions.push(Action::MarkNode { name, change });
    }
    let still_present = |key: &&&str| node.taints.iter().any(|(taint_key, ..)| taint_key == **key);
    for key in desired.node.untainted.iter().filter(still_present) {
        actions.push(Action::UntaintNode {
            name: name.clone(),
            key: (*key).to_owned(),
        });
    }
    if desired.role.is_control_plane() {
        let is_wanted = node.annotations.contains_key(MISSING_EXTENSION_TAINT);
        let is_set = node
            .taints
            .iter()
            .any(|(key, ..)| key == MISSING_EXTENSION_TAINT);
        actions.extend(
            (is_wanted != is_set).then(|| missing_extension_taint_action(&name, is_wanted)),
        );
    }
    // Uncordon only if the agent set the cordon and the machine is no longer about to reboot. An
    // operator's cordon stays.
    if node.cordoned_here && !ctx.observed.orders.going_down {
        actions.push(Action::UncordonNode { name });
    }
    Verdict::from_actions(actions)
}

/// Returns the action that adds or removes the taint of a node that lacks an extension.
pub(super) fn missing_extension_taint_action(name: &str, is_wanted: bool) -> Action {
    let (key, effect) = (MISSING_EXTENSION_TAINT.to_owned(), "NoSchedule".to_owned());
    let mut change = NodePatch::default();
    if is_wanted {
        change.taints.push((key, String::new(), effect));
    } else {
        change.untaint.push((key, effect));
    }
    let name = name.to_owned();
    Action::MarkNode { name, change }
}

/// Returns the changes to the Node's labels, annotations and taints: adds those in the config, and
/// removes those that only an earlier config had.
fn node_metadata_change(desired: &DesiredState, node: &ObservedNode) -> NodePatch {
    let mut previous = ConfigManagedKeys::from_annotations(&node.annotations);
    // The annotation does not list this label, because control planes get it by default.
    if desired.role.is_control_plane()
        && !desired.config.exclude_control_planes_from_load_balancers()
    {
        previous
            .labels
            .push(render::EXCLUDE_FROM_LB_LABEL.to_owned());
    }
    let diff = |wanted: &[(String, String)],
                current: &BTreeMap<String, String>,
                previous_keys: &[String]| {
        let changed = wanted
            .iter()
            .filter(|(key, value)| current.get(key) != Some(value));
        let changed = changed.map(|(key, value)| (key.clone(), Some(value.clone())));
        let removed = previous_keys.iter().filter(|key| {
            current.contains_key(*key) && !wanted.iter().any(|(wanted, _)| wanted == *key)
        });
        changed
            .chain(removed.map(|key| (key.clone(), None)))
            .collect::<BTreeMap<_, _>>()
    };
    let mut previous_keys = previous.annotations;
    previous_keys.push(MANAGED_KEYS_ANNOTATION.to_owned());
    let mut annotations = diff(&desired.node.annotations, &node.annotations, &previous_keys);
    // A node may not remove its own role label, so it asks a control plane to do that.
    if let Some(role @ None) = annotations.get_mut(WORKER_ROLE_ANNOTATION) {
        *role = Some(REMOVE_WORKER_ROLE_SENTINEL.to_owned());
    }
    // A worker's kubelet sets its taints at registration, and a node may not change its own taints
    // later.
    let taints = if desired.role.is_control_plane() {
        desired.node.taints.as_slice()
    } else {
        &[]
    };
    let missing = taints.iter().any(|taint| !node.taints.contains(taint));
    let same_taint = |(key, _, effect): &(String, String, String), changed: &(String, String)| {
        (key, effect) == (&changed.0, &changed.1)
    };
    let removed = previous.taints.into_iter().filter(|previous_keys| {
        node.taints
            .iter()
            .any(|taint| same_taint(taint, previous_keys))
            && !taints.iter().any(|taint| same_taint(taint, previous_keys))
    });
    NodePatch {
        labels: diff(&desired.node.labels, &node.labels, &previous.labels),
        annotations,
        taints: if missing { taints.to_vec() } else { Vec::new() },
        untaint: removed.collect(),
    }
}

pub(super) fn plan_builtin_pod_network(ctx: &StageContext<'_>) -> Verdict {
    if ctx.desired.built_in_cni_config_if_enabled(&[]).is_none() {
        return Verdict::from_actions(remove_builtin_network(ctx));
    }
    let node = match require_registered_node(ctx) {
        Ok(node) => node,
        Err(verdict) => return verdict,
    };
    if tunnel::must_delay_first_pod(ctx) {
        return Verdict::waiting(
            "the pod network waits for its WireGuard interface, which the firewall stage creates",
        );
    }
    let assignments = bootstrap_subnets::pod_subnets_to_assign(ctx, node);
    let own = assignments
        .first()
        .filter(|assignments| assignments.0 == ctx.desired.hostname);
    let cidrs = own.map_or(&node.pod_cidrs, |(_, cidrs)| cidrs);
    if !cidrs.is_empty() {
        // Write the CNI file first. The kubelet rechecks the network when it sees its subnet, and
        // otherwise reports Ready a whole period later.
        let mut actions = write_network(ctx.observed, &ctx.desired.bridge_cni_config(cidrs));
        let assign = |(name, cidrs)| Action::AssignPodCidrs { name, cidrs };
        actions.extend(assignments.into_iter().map(assign));
        return Verdict::from_actions(actions);
    }
    Verdict::waiting("the controller manager has not assigned a pod subnet to this node yet")
}

/// Writes the built-in network's CNI file if it is out of date, and keeps any plugins that add-ons
/// have appended.
fn write_network(observed: &ObservedState, own: &RenderedFile) -> Vec<Action> {
    let current = observed.host.pod_network.as_ref();
    match current.and_then(|current| render::with_chained_plugins(own, current)) {
        Some(chained) if chained.up_to_date => Vec::new(),
        Some(chained) => vec![Action::WriteFile { file: chained.file }],
        None => plan_changed_file_writes(observed, [own]),
    }
}

/// Removes the built-in network's CNI file after the config has disabled that network. containerd
/// would keep using the file, because its name sorts first. A file of the same name with other
/// content belongs to the new network add-on and is kept.
fn remove_builtin_network(ctx: &StageContext<'_>) -> Vec<Action> {
    let Some(node) = ctx.observed.kube.node.seen() else {
        return Vec::new();
    };
    // The file's MTU may come from settings that the config no longer has.
    let current = ctx.observed.host.pod_network.as_ref();
    let mtu = current.and_then(render::mtu_in_cni_config);
    let own = render::cni_config(&ctx.desired.config, &node.pod_cidrs, mtu);
    if write_network(ctx.observed, &own).is_empty() {
        return vec![Action::RemoveFile { path: own.path }];
    }
    Vec::new()
}

pub(super) fn wait_for_node_ready(ctx: &StageContext<'_>) -> Verdict {
    // The machine may still reboot, so no other machine may go down yet.
    if ctx.desired.extensions_on_trial {
        return Verdict::waiting("waiting for the health checks of the machine's extensions");
    }
    if !ctx.desired.role.is_kubernetes_node() {
        return Verdict::Settled;
    }
    match require_registered_node(ctx) {
        // The Ready status may predate the change: a kubelet that crashes on new settings is
        // noticed only after 40 s.
        Ok(node) if node.ready => {
            if ctx.is_within_period_since(STABILIZATION_PERIOD, ctx.observed.kube.renewed) {
                observe_restarted_components(ctx, node)
            } else {
                Verdict::Settled
            }
        }
        // Only an add-on network needs the operator's action; the built-in network is set up
        // automatically.
        Ok(node)
            if ctx.desired.built_in_cni_config_if_enabled(&[]).is_none()
                && node.lacks_pod_network() =>
        {
            Verdict::needs_operator(
                "the node is not Ready: no pod network is running yet",
                "install a CNI add-on, as a chart in the cluster file or with kubectl; if you \
                 have done so, its pods may still be starting: check kubectl get pods -A",
            )
        }
        Ok(node) => Verdict::waiting(format!("the node is not Ready: {}", node.ready_message)),
        Err(verdict) => verdict,
    }
}

fn observe_restarted_components(ctx: &StageContext<'_>, node: &ObservedNode) -> Verdict {
    let kube = &ctx.observed.kube;
    let kubelet_age = kube
        .kubelet_restarted_at
        .map(|at| ctx.observed.host.up.saturating_sub(at));
    // A starting kubelet reports its status at once. Both times are rounded to seconds.
    let is_status_older = |age| ctx.elapsed_since(node.heartbeat) > age + Duration::from_secs(1);
    if kubelet_age.is_some_and(is_status_older) {
        return Verdict::waiting(
            "waiting for the restarted kubelet to report that the node is Ready",
        );
    }
    let is_pending = |name: &&str| kube.may_static_pod_be_outdated(name);
    let mut names = ["etcd", "kube-apiserver"]
        .into_iter()
        .chain(LEADER_ELECTED_COMPONENTS.map(|(name, _)| name));
    let starting = names.find(is_pending).or(kube.controller_not_listening);
    match starting.or(kube.api_server_pod_is_pending.then_some("kube-apiserver")) {
        Some(name) => Verdict::waiting(format!(
            "waiting for {name} to run with its current manifest"
        )),
        None => Verdict::Blocked {
            cause: BlockedCause::Observing,
            reason: "the node is Ready; waiting to confirm that the restarted Kubernetes \
                     components stay up"
                .to_owned(),
            next_step: None,
        },
    }
}

fn require_registered_node<'a>(ctx: &'a StageContext<'_>) -> Result<&'a ObservedNode, Verdict> {
    let starting =
        ctx.desired.api_server.is_some() && ctx.observed.kube.api_server.seen().is_none();
    match &ctx.observed.kube.node {
        Probe::Seen(node) => Ok(node),
        Probe::Absent => Err(Verdict::waiting(
            "the kubelet has not registered the node yet",
        )),
        // Avoid repeating the error: the `api` stage reports the details.
        Probe::Unreadable(_) if starting => Err(Verdict::waiting(
            "the local API server is not responding yet",
        )),
        Probe::Unreadable(why) => Err(Verdict::waiting(format!(
            "cannot read this machine's Node object: {why}"
        ))),
    }
}

#[cfg(test)]
mod tests;
