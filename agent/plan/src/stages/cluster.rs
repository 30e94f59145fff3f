//! The `api` stage, which waits for the local API server, and the `cluster` stage, which applies
//! the built-in Kubernetes objects.

use std::time::Duration;

use machine_config::Role;

use super::etcd_address;
use super::look::Look;
use crate::action::Action;
use crate::desired::objects_digest;
use crate::membership::Member;
use crate::observed::Probe;
use crate::render::DNS_NOT_READY;
use crate::verdict::Verdict;

/// How long after its registration a node waits for CoreDNS before it accepts workloads anyway.
/// Workloads without DNS are better than no workloads.
const DNS_WAIT: Duration = Duration::from_secs(600);

pub(super) fn api(look: &Look<'_>) -> Verdict {
    if look.desired.role != Role::ControlPlane {
        return Verdict::Settled;
    }
    match &look.observed.kube.api_server {
        Probe::Seen(()) => Verdict::Settled,
        Probe::Absent => Verdict::wait("the local API server is not listening yet"),
        Probe::Unreadable(why) => {
            Verdict::wait(format!("the local API server is not ready: {why}"))
        }
    }
}

pub(super) fn objects(look: &Look<'_>) -> Verdict {
    match look.desired.role {
        Role::ControlPlane => {}
        Role::Worker => return Verdict::Settled,
        Role::Etcd => return begun(look),
    }
    let mut actions = Vec::new();
    // The API server responds, so the bootstrap has succeeded.
    if look.observed.orders.bootstrap_ordered {
        actions.push(Action::FinishBootstrap);
    }
    // Remove the taint first, so that a rejected object does not keep workloads off the node.
    let waits = admission(look, &mut actions);
    let digest = objects_digest(&look.desired.objects.wanted);
    if look.observed.kube.applied.as_ref() != Some(&digest) {
        actions.push(Action::ApplyObjects {
            objects: look.desired.objects.wanted.clone(),
            kept: look.desired.objects.kept.clone(),
            unwanted: look.desired.objects.unwanted.clone(),
            left_out: look.desired.objects.left_out.clone(),
            digest,
        });
    }
    match waits {
        Some(reason) if actions.is_empty() => Verdict::wait(reason),
        _ => Verdict::act(actions),
    }
}

/// Removes a new node's DNS taint once its pods can resolve names. Returns the reason if the taint
/// must stay.
fn admission(look: &Look<'_>, actions: &mut Vec<Action>) -> Option<String> {
    let node = look.observed.kube.node.seen()?;
    let mut taints = node.taints.iter();
    taints.find(|(key, ..)| key == DNS_NOT_READY)?;
    if look.within(DNS_WAIT, node.registered) {
        match &node.dns {
            Probe::Absent => {
                return Some("waiting for CoreDNS to respond on this node before workloads are scheduled".into());
            }
            Probe::Unreadable(why) => {
                return Some(format!("waiting for CoreDNS on this node before workloads are scheduled: {why}"));
            }
            Probe::Seen(()) => {}
        }
    }
    actions.push(Action::UntaintNode {
        name: look.desired.hostname.clone(),
        key: DNS_NOT_READY.to_owned(),
    });
    None
}

/// Completes the bootstrap on a machine of role `etcd`. It has no API server, so the bootstrap is
/// done once the first etcd member serves requests.
fn begun(look: &Look<'_>) -> Verdict {
    if !look.observed.orders.bootstrap_ordered {
        return Verdict::Settled;
    }
    let members = look.observed.etcd.members.seen();
    let own = members.and_then(|members| etcd_address::own(look, members));
    if own.is_some_and(Member::answers) {
        Verdict::act(vec![Action::FinishBootstrap])
    } else {
        Verdict::wait("etcd is not serving requests yet")
    }
}

#[cfg(test)]
mod tests;
