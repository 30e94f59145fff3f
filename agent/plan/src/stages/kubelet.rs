//! kubelet: when it may begin, with what, and what goes before it begins anew.

use machine_config::Role;

use super::etcd;
use super::look::Look;
use super::units::{applied, started_with, supervise};
use crate::action::Action;
use crate::minors::{Part, skew};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// Pods that have processors or memory for themselves leave before those are given out anew: they would share them
/// with others. Where kubelet does not run nobody could end them.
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
        // Alone it would ask in vain, several times a second, for a cluster that is not there.
        let told = started_with(look, unit.name, &unit.inputs);
        return if told || has_pods(look) || joins(look) {
            supervise(look, unit, &unit.inputs)
        } else {
            Verdict::wait("there is no pod of the control plane to run yet")
        };
    }
    if let (Some(cluster), Some(own)) = (
        look.observed.kube.cluster_minor,
        look.desired.minor(Part::Kubelet),
    ) && skew::leaves_behind(cluster, own)
    {
        return Verdict::blocked(
            format!(
                "kubelet v1.{own} is not started: the cluster has Kubernetes v1.{cluster}, which does not take it"
            ),
            format!(
                "machinectl upgrade -n {}, with a release that the cluster runs",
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
            // Without a certificate and without anybody to ask for one, kubelet ends and is
            // started again for as long as that lasts, which helps nobody.
            _ if look.observed.kube.endpoint.seen().is_none() => {
                return Verdict::wait("no API server of this cluster answers at its endpoint yet");
            }
            Probe::Absent => {
                return Verdict::wait(
                    "no control plane machine has signed kubelet's certificate yet",
                );
            }
            // It asks Kubernetes itself then, with a token that lasts a day.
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
            format!("kubelet v1.{own} is not started: it is newer than the cluster's Kubernetes v1.{cluster}"),
            format!("set cluster.kubernetesVersion to v1.{cluster} and apply the config; the machine's image must contain that version"),
        )
    })
}

/// Whether anything of this control plane was begun: a manifest is there, or what etcd's unit is told.
/// etcd is the first.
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

/// Whether there is a cluster that this machine's member of etcd is about to join, however many are before
/// it: its node can be there when its turn comes. Not before an API server answers where the load balancer
/// leads, for a kubelet that asks too early tries again after seconds; nor where a person has to decide
/// first, or where a node of its name is another machine's: its kubelet would write over that.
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
