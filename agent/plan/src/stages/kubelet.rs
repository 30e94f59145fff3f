//! The `kubelet` stage, which decides when the kubelet may start, with which credentials, and
//! whether to drain the node before a restart.

use machine_config::Role;

use super::etcd;
use super::look::Look;
use super::units::{applied, started_with, supervise};
use crate::action::Action;
use crate::minors::{Part, skew};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// Plans the `kubelet` stage. If a restart resets the kubelet's exclusive CPU or memory
/// assignments, the node is drained first, because pods would otherwise share those resources. The
/// drain is skipped if the kubelet is not running, since nothing could stop the pods.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let restarts = |action: &Action| matches!(action, Action::RestartUnit { .. });
    match started(look) {
        Verdict::Act { mut actions }
            if look.observed.kube.kubelet_gives_anew && actions.iter().any(restarts) =>
        {
            let unit = look.desired.kubelet.as_ref();
            let seen = unit.and_then(|unit| look.observed.host.units.get(unit.name)?.seen());
            if seen.is_some_and(|seen| seen.active_state == "active") {
                let name = look.desired.hostname.clone();
                actions.insert(0, Action::DrainNode { name });
            }
            Verdict::act(actions)
        }
        other => other,
    }
}

fn started(look: &Look<'_>) -> Verdict {
    let Some(unit) = &look.desired.kubelet else {
        return Verdict::Settled;
    };
    if look.desired.role != Role::Worker {
        // Without a cluster, the kubelet would only send failing requests several times a second.
        let told = started_with(look, unit.name, &unit.inputs);
        return if told || has_pods(look) || joins(look) {
            supervise(look, unit, &unit.inputs)
        } else {
            Verdict::wait("the kubelet has no control plane pod to run yet")
        };
    }
    if let (Some(cluster), Some(own)) = (
        look.observed.kube.cluster_minor,
        look.desired.minor(Part::Kubelet),
    ) && skew::leaves_behind(cluster, own)
    {
        return Verdict::blocked(
            format!(
                "refusing to start kubelet v1.{own}: it is too old for the cluster's Kubernetes v1.{cluster}"
            ),
            format!(
                "upgrade to a release that includes the cluster's Kubernetes version: machinectl upgrade -n {}",
                look.desired.hostname
            ),
        );
    }
    if let Some(refusal) = newer_than_cluster(look) {
        return refusal;
    }
    let certificate = &look.observed.kube.kubelet_certificate;
    let by_token = format!("{} by token", unit.inputs);
    let inputs = match certificate {
        Probe::Seen(()) => &unit.inputs,
        _ => &by_token,
    };
    if !started_with(look, unit.name, inputs) {
        match certificate {
            Probe::Seen(()) => {}
            // Without a certificate or an API server to request one from, the kubelet would only
            // crash and restart.
            _ if look.observed.kube.endpoint.seen().is_none() => {
                return Verdict::wait("no API server is responding at the cluster endpoint yet");
            }
            Probe::Absent => {
                return Verdict::wait(
                    "waiting for a control plane to sign the kubelet's client certificate",
                );
            }
            // The kubelet then requests its certificate from Kubernetes, with a bootstrap token
            // that is valid for one day.
            Probe::Unreadable(_) => {}
        }
    }
    supervise(look, unit, inputs)
}

/// Keeps a new worker from joining with a kubelet that is newer than the API server. The worker would
/// store that version, and could not return to the cluster's. Workers that have joined keep running.
fn newer_than_cluster(look: &Look<'_>) -> Option<Verdict> {
    let observed = look.observed;
    let (cluster, own) = (
        observed.kube.cluster_minor?,
        look.desired.minor(Part::Kubelet)?,
    );
    let has_joined = observed.kube.has_stored_minors || observed.kube.node.seen().is_some();
    (own > cluster && !has_joined && !observed.host.on_trial).then(|| {
        Verdict::blocked(
            format!("refusing to start kubelet v1.{own}: it is newer than the cluster's Kubernetes v1.{cluster}"),
            format!("set cluster.kubernetesVersion to v1.{cluster} and apply the config; the machine's image must contain that version"),
        )
    })
}

/// Whether any control plane component has been set up on this machine, which means that a manifest
/// or etcd's argument file exists. etcd is always first.
fn has_pods(look: &Look<'_>) -> bool {
    let begun = look
        .desired
        .etcd
        .start
        .iter()
        .chain(&look.desired.api_server);
    begun.into_iter().any(|file| {
        let seen = look.observed.host.files.get(&file.path);
        seen.is_some_and(|seen| *seen != Probe::Absent)
    })
}

/// Whether the kubelet may start early because this machine is about to join an existing etcd
/// cluster. The node can then register while the machine waits to join.
///
/// Returns `false` until the load balancer leads to a responding API server, because a kubelet that
/// connects too early backs off for seconds. Also returns `false` if the join needs an operator's
/// decision, or if another machine has a Node of this name, which this kubelet would overwrite.
fn joins(look: &Look<'_>) -> bool {
    let person = |verdict| {
        matches!(
            verdict,
            Verdict::Blocked {
                next_step: Some(_),
                ..
            }
        )
    };
    let free = match &look.observed.kube.node {
        Probe::Absent => true,
        Probe::Seen(node) => {
            let known = &node.known_by.addresses;
            known.is_empty()
                || look
                    .observed
                    .host
                    .addresses
                    .iter()
                    .any(|ip| known.contains(ip))
        }
        Probe::Unreadable(_) => false,
    };
    let own = look.observed.host.node_ip.seen();
    let known = look.desired.control_planes.iter().any(|ip| Some(ip) != own);
    let leads = look.desired.load_balancer.as_ref();
    let leads = match leads {
        Some(unit) => known && applied(look, unit),
        None => !look.desired.kubelet_keeps_to_its_own(),
    };
    let stacked = look.desired.etcd.start.is_some() && look.observed.etcd.members.seen().is_some();
    stacked && leads && free && !person(etcd::plan(look))
}
