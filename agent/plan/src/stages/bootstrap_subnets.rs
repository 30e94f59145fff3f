//! Lets the machine that bootstraps a cluster assign pod subnets to the nodes that join at the same
//! time. The controller manager would start assigning them only 10 s after it becomes the leader.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::look::Look;
use crate::membership::Member;
use crate::observed::{NodeSeen, PeerSeen, Probe};
use crate::verdict::Verdict;

/// How long after this machine's node registers the controller manager's start is delayed for
/// machines that are known to be joining. Later nodes get their subnets from the controller
/// manager.
const JOINING: Duration = Duration::from_secs(15);

/// How long the controller manager's start is delayed to see whether any machine is joining. Other
/// machines poll four times a second, and the API server is not ready much sooner anyway.
const FIRST_PEER_WAIT: Duration = Duration::from_secs(2);

/// How long the controller manager's start is delayed for the nodes of control planes that the
/// config lists. Those machines may join much later.
const NAMED_PEER_WAIT: Duration = Duration::from_secs(5);

/// How long after the bootstrap request the controller manager's start is delayed for this
/// machine's own node. The kubelet tries to register every 7 s, and the API server may be ready
/// before that.
const OWN_NODE_WAIT: Duration = Duration::from_secs(60);

/// Returns the pod subnets to assign to nodes that have none, starting with this machine's node.
///
/// Only the machine that bootstraps the cluster assigns subnets, and only until it starts its
/// controller manager, which respects existing assignments. The action holds the controller
/// manager's Lease so that no other instance leads meanwhile. Without that Lease, only the first
/// node gets a subnet, and only while no other machine can run a controller manager.
pub(super) fn gives(look: &Look<'_>, node: &NodeSeen) -> Vec<(String, Vec<IpNet>)> {
    let Some(peers) = peers(look, node) else {
        return Vec::new();
    };
    let mut taken: Vec<_> = peers
        .iter()
        .flat_map(|peer| peer.pod_cidrs.clone())
        .collect();
    taken.extend(&node.pod_cidrs);
    let by_lease = look.desired.leads_by_lease();
    let own = node.pod_cidrs.is_empty() && (by_lease || first(look, peers));
    let own = Some(&look.desired.hostname).filter(|_| own);
    let others = peers
        .iter()
        .filter(|peer| by_lease && peer.pod_cidrs.is_empty());
    let mut given = Vec::new();
    for name in own.into_iter().chain(others.map(|peer| &peer.name)) {
        let Some(next) = look.desired.next_pod_cidrs(&taken) else {
            break;
        };
        taken.extend(&next);
        given.push((name.clone(), next));
    }
    given
}

/// Returns the verdict that delays the controller manager's start, or `None` if it may start.
pub(super) fn controllers_wait(look: &Look<'_>) -> Option<Verdict> {
    let observed = look.observed;
    look.desired.next_pod_cidrs(&[])?;
    look.desired.cni(&[])?;
    if observed.orders.bootstrap_ordered
        && observed.kube.node == Probe::Absent
        && look.within(OWN_NODE_WAIT, observed.orders.bootstrap_since)
    {
        return Some(Verdict::wait(
            "the controller manager starts after this machine's node has its pod subnets",
        ));
    }
    let node = observed.kube.node.seen()?;
    let young = is_young(look, node) && look.desired.leads_by_lease();
    let peers = peers(look, node).filter(|_| young)?;
    let own = &look.desired.etcd.peer_url;
    let members = look.observed.etcd.members.seen().into_iter().flatten();
    let mut others = members.filter(|member| !member.peer_urls.contains(own));
    let is_node = |ip: IpAddr| peers.iter().any(|peer| peer.addresses.contains(&ip));
    let coming = others.find(|member| !member.address().is_some_and(is_node));
    let coming = coming.map(|member| member.shown().to_owned());
    let age = look.since(node.registered);
    let named = look.desired.named_control_planes().iter();
    let mut named = named.filter(|ip| {
        age < NAMED_PEER_WAIT && !is_node(**ip) && !observed.host.addresses.contains(ip)
    });
    let named = named.next().map(IpAddr::to_string);
    let without = peers.iter().find(|peer| peer.pod_cidrs.is_empty());
    let who = coming.or(named).or(without.map(|peer| peer.name.clone()));
    let soon = age < FIRST_PEER_WAIT;
    let whom = match who {
        Some(who) => format!("waiting for the node of {who}"),
        None if soon => "waiting briefly for other nodes to join".to_owned(),
        None => return None,
    };
    Some(Verdict::wait(format!(
        "assigning pod subnets to joining nodes before the controller manager starts: {whom}"
    )))
}

/// Returns the other nodes if this machine is responsible for assigning their pod subnets.
fn peers<'a>(look: &Look<'a>, node: &NodeSeen) -> Option<&'a [PeerSeen]> {
    let (observed, desired) = (look.observed, look.desired);
    let founds = observed.orders.bootstrap_ordered
        || (observed.orders.bootstrap_done && is_young(look, node));
    let manager = desired.controllers.iter().any(|file| {
        let seen = observed.host.files.get(&file.path);
        seen.is_some_and(|seen| *seen != Probe::Absent)
    });
    let peers = observed.kube.peers.seen().filter(|_| founds && !manager)?;
    desired.cni(&[]).map(|_| &**peers)
}

/// Whether no other machine can have assigned a pod subnet. A machine runs a controller manager
/// only after it is a voting etcd member.
fn first(look: &Look<'_>, peers: &[PeerSeen]) -> bool {
    let voters = |members: &Vec<Member>| members.iter().filter(|m| !m.learner).count();
    let members = look.observed.etcd.members.seen();
    peers.iter().all(|peer| peer.pod_cidrs.is_empty())
        && (peers.is_empty() || members.is_some_and(|all| voters(all) == 1))
}

fn is_young(look: &Look<'_>, node: &NodeSeen) -> bool {
    look.within(JOINING, node.registered)
}

#[cfg(test)]
mod tests;
