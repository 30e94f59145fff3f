//! The `routes` stage. It maintains the built-in network's routes to other nodes' pods, and removes
//! the rules that a disabled kube-proxy left behind.

use std::collections::BTreeSet;

use super::look::Look;
use crate::action::Action;
use crate::desired::PROXY_CLEANUP;
use crate::observed::{Probe, ProxyLeft, Route};
use crate::verdict::Verdict;

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    match (to_pods(look), cleanup(look)) {
        (Verdict::Act { mut actions }, cleanup) => {
            actions.extend(cleanup);
            Verdict::act(actions)
        }
        (_, Some(cleanup)) => Verdict::act(vec![cleanup]),
        (verdict, None) => verdict,
    }
}

/// Removes the rules of a kube-proxy that was disabled, which deleting its pod does not do. The
/// decision is based on observed rules rather than a stored flag, so it also covers a kube-proxy
/// that came back for a while.
fn cleanup(look: &Look<'_>) -> Option<Action> {
    let left = !look.desired.has_proxy() && look.observed.kube.proxy_left == ProxyLeft::Rules;
    left.then(|| Action::RestartUnit {
        unit: PROXY_CLEANUP.to_owned(),
        inputs: String::new(),
    })
}

fn to_pods(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let (Probe::Seen(have), Probe::Seen(wanted)) = (&observed.host.routes, wanted(look)) else {
        return match (&observed.host.routes, &observed.kube.peers) {
            (Probe::Unreadable(why), _) => Verdict::wait(format!("cannot read the kernel's routing table: {why}")),
            (_, Probe::Unreadable(why)) => Verdict::wait(format!("cannot list the cluster's nodes: {why}")),
            _ => Verdict::Settled,
        };
    };
    let have: BTreeSet<Route> = have.iter().cloned().collect();
    let add: Vec<_> = wanted.difference(&have).cloned().collect();
    let remove: Vec<_> = have
        .difference(&wanted)
        // A route with a new next hop is replaced rather than removed, so the destination is always
        // reachable.
        .filter(|old| !wanted.iter().any(|new| new.to == old.to))
        .cloned()
        .collect();
    if add.is_empty() && remove.is_empty() {
        return Verdict::Settled;
    }
    Verdict::act(vec![Action::SetRoutes { add, remove }])
}

// Returns the desired routes to other nodes' pod subnets. If the node list cannot be read, the
// result is unreadable too, so that no route is removed.
fn wanted(look: &Look<'_>) -> Probe<BTreeSet<Route>> {
    if look.desired.cni(&[]).is_none() {
        return Probe::Seen(BTreeSet::new());
    }
    let peers = match &look.observed.kube.peers {
        Probe::Seen(peers) => peers,
        Probe::Absent => return Probe::Absent,
        Probe::Unreadable(why) => return Probe::Unreadable(why.clone()),
    };
    let mut routes = BTreeSet::new();
    for peer in peers.iter().filter(|p| p.name != look.desired.hostname) {
        for to in &peer.pod_cidrs {
            // A node can register with any subnet. Accept only subnets in the pod range, so that it
            // cannot attract other traffic.
            let ours = look
                .desired
                .pod_subnets()
                .iter()
                .any(|all| all.contains(to));
            let same = |ip: &&std::net::IpAddr| ip.is_ipv4() == to.addr().is_ipv4();
            if let Some(via) = peer.addresses.iter().find(same).filter(|_| ours) {
                routes.insert(Route {
                    to: to.trunc(),
                    via: *via,
                });
            }
        }
    }
    Probe::Seen(routes)
}
