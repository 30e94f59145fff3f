//! Members on machines of their own: what a control plane without one waits for, and a machine of role
//! `etcd` before it is one.

use std::net::IpAddr;

use super::look::Look;
use crate::files::RenderedFile;
use crate::observed::Probe;
use crate::stable_text::WAITING_FOR_BOOTSTRAP;
use crate::verdict::Verdict;

/// No member is to be here. An API server makes a cluster of an empty etcd, whose machines that has, so the
/// first one waits for the order all the same; one that has begun is never held back.
pub(super) fn external_etcd(look: &Look<'_>) -> Verdict {
    let (desired, observed) = (look.desired, look.observed);
    let there = |file: &RenderedFile| {
        let seen = observed.host.files.get(&file.path);
        matches!(seen, Some(Probe::Seen(_) | Probe::Unreadable(_)))
    };
    // The manifest is gone with each boot; who was in the cluster is remembered.
    let begun = desired.api_server.iter().any(there) || !desired.control_planes.is_empty();
    let no_member = !desired.etcd.machines.is_empty() && observed.etcd.listens != Probe::Seen(());
    if !desired.etcd.elsewhere || begun || observed.orders.bootstrap_done {
        return Verdict::Settled;
    }
    // It would end again and again, and be started after longer and longer pauses.
    if observed.orders.bootstrap_ordered && no_member {
        let at: Vec<_> = desired
            .etcd
            .machines
            .iter()
            .map(IpAddr::to_string)
            .collect();
        return Verdict::wait(format!(
            "no member of etcd listens at {}: the first one has to begin there",
            at.join(", ")
        ));
    }
    if observed.orders.bootstrap_ordered || observed.kube.endpoint.seen().is_some() {
        return Verdict::Settled;
    }
    no_members(look)
}

/// It may have to begin; or the others are off, or the endpoint is a wrong one.
pub(super) fn no_members(look: &Look<'_>) -> Verdict {
    Verdict::unbegun(
        format!(
            "no cluster answers at the endpoint {}: {WAITING_FOR_BOOTSTRAP}, or for a control plane to \
             answer there",
            look.desired.endpoint()
        ),
        "machinectl bootstrap, on exactly one control plane, if the cluster has never begun",
    )
}

/// A machine of role `etcd` is told where others are: none of them may have begun yet.
pub(super) fn alone(look: &Look<'_>) -> Verdict {
    let why = match &look.observed.etcd.members {
        Probe::Unreadable(why) => format!(": {why}"),
        _ => String::new(),
    };
    if look.observed.orders.bootstrap_done {
        // Never again by itself: what is lost may live on elsewhere.
        Verdict::blocked(
            format!(
                "this machine was a member and its etcd data is gone; it will not start a second cluster, \
                 and no member answers at cluster.etcd.members{why}"
            ),
            "bring another machine of role etcd up: this one then joins again; or restore a snapshot",
        )
    } else {
        Verdict::unbegun(
            format!(
                "no member answers at cluster.etcd.members: {WAITING_FOR_BOOTSTRAP}, or for a \
                 member to answer there{why}"
            ),
            "machinectl bootstrap, on exactly one machine of role etcd",
        )
    }
}

#[cfg(test)]
mod tests;
