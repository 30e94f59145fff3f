//! The local API server, and the objects that every cluster has.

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

/// For how many seconds from its registration a node waits for its CoreDNS: workloads without names are better than none.
const DNS_WAIT: Duration = Duration::from_secs(600);

pub(super) fn api(look: &Look<'_>) -> Verdict {
    if look.desired.role != Role::ControlPlane {
        return Verdict::Settled;
    }
    match &look.observed.kube.api_server {
        Probe::Seen(()) => Verdict::Settled,
        Probe::Absent => Verdict::wait("the local API server does not listen yet"),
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
    // The API server answers, so the cluster that was ordered exists.
    if look.observed.orders.bootstrap_ordered {
        actions.push(Action::FinishBootstrap);
    }
    // Before the objects: one that is refused holds nobody's workloads up.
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

/// A new node takes workloads once its pods can resolve names. Why it does not yet.
fn admission(look: &Look<'_>, actions: &mut Vec<Action>) -> Option<String> {
    let node = look.observed.kube.node.seen()?;
    let mut taints = node.taints.iter();
    taints.find(|(key, ..)| key == DNS_NOT_READY)?;
    if look.within(DNS_WAIT, node.registered) {
        match &node.dns {
            Probe::Absent => {
                return Some("workloads wait until CoreDNS answers on this node".into());
            }
            Probe::Unreadable(why) => {
                return Some(format!("workloads wait for CoreDNS on this node: {why}"));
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

/// Of a machine without an API server: the cluster that was ordered is etcd's, and exists once its first
/// member serves.
fn begun(look: &Look<'_>) -> Verdict {
    if !look.observed.orders.bootstrap_ordered {
        return Verdict::Settled;
    }
    let members = look.observed.etcd.members.seen();
    let own = members.and_then(|members| etcd_address::own(look, members));
    if own.is_some_and(Member::answers) {
        Verdict::act(vec![Action::FinishBootstrap])
    } else {
        Verdict::wait("etcd does not serve yet")
    }
}

#[cfg(test)]
mod tests;
