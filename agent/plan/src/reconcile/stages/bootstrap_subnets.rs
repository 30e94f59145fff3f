//! Lets the machine that bootstraps a cluster assign pod subnets to the nodes that join at the same
//! time. The controller manager would start assigning them only 10 s after it becomes the leader.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::context::StageContext;
use crate::etcd::membership::EtcdMember;
use crate::health::probe::Probe;
use crate::reconcile::observed::{ObservedNode, ObservedPeerNode};
use crate::reconcile::verdict::Verdict;

/// How long after this machine's node registers the controller manager's start is delayed for
/// machines that are known to be joining. Later nodes get their subnets from the controller
/// manager.
const JOINING_PEER_WAIT: Duration = Duration::from_secs(15);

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
pub(super) fn pod_subnets_to_assign(
    ctx: &StageContext<'_>,
    node: &ObservedNode,
) -> Vec<(String, Vec<IpNet>)> {
    let Some(peers) = peers_to_assign(ctx, node) else {
        return Vec::new();
    };
    let mut taken: Vec<_> = peers
        .iter()
        .flat_map(|peer| peer.pod_cidrs.clone())
        .collect();
    taken.extend(&node.pod_cidrs);
    let by_lease = ctx.desired.uses_controller_manager_lease();
    let own = node.pod_cidrs.is_empty() && (by_lease || is_only_assigner(ctx, peers));
    let own = Some(&ctx.desired.hostname).filter(|_| own);
    let others = peers
        .iter()
        .filter(|peer| by_lease && peer.pod_cidrs.is_empty());
    let mut assignments = Vec::new();
    for name in own.into_iter().chain(others.map(|peer| &peer.name)) {
        let Some(next) = ctx.desired.next_pod_cidrs(&taken) else {
            break;
        };
        taken.extend(&next);
        assignments.push((name.clone(), next));
    }
    assignments
}

/// Returns the verdict that delays the controller manager's start, or `None` if it may start.
pub(super) fn controller_manager_wait_verdict(ctx: &StageContext<'_>) -> Option<Verdict> {
    let observed = ctx.observed;
    ctx.desired.next_pod_cidrs(&[])?;
    ctx.desired.built_in_cni_config_if_enabled(&[])?;
    if observed.orders.bootstrap_ordered
        && observed.kube.node == Probe::Absent
        && ctx.is_within_period_since(OWN_NODE_WAIT, observed.orders.bootstrap_since)
    {
        return Some(Verdict::waiting(
            "the controller manager starts after this machine's node has its pod subnets",
        ));
    }
    let node = observed.kube.node.seen()?;
    let recently_registered =
        is_recently_registered(ctx, node) && ctx.desired.uses_controller_manager_lease();
    let peers = peers_to_assign(ctx, node).filter(|_| recently_registered)?;
    let own = &ctx.desired.etcd.peer_url;
    let members = ctx.observed.etcd.members.seen().into_iter().flatten();
    let mut others = members.filter(|member| !member.peer_urls.contains(own));
    let is_node = |ip: IpAddr| peers.iter().any(|peer| peer.addresses.contains(&ip));
    let joining = others.find(|member| !member.address().is_some_and(is_node));
    let joining = joining.map(|member| member.display_name().to_owned());
    let age = ctx.elapsed_since(node.registered);
    let named = ctx.desired.configured_control_planes().iter();
    let mut named = named.filter(|ip| {
        age < NAMED_PEER_WAIT && !is_node(**ip) && !observed.host.addresses.contains(ip)
    });
    let named = named.next().map(IpAddr::to_string);
    let without_subnet = peers.iter().find(|peer| peer.pod_cidrs.is_empty());
    let awaited = joining
        .or(named)
        .or(without_subnet.map(|peer| peer.name.clone()));
    let in_first_wait = age < FIRST_PEER_WAIT;
    let detail = match awaited {
        Some(awaited) => {
            format!("waiting for the node of {awaited} to register and get its pod subnets")
        }
        None if in_first_wait => "waiting briefly for other nodes to join".to_owned(),
        None => return None,
    };
    Some(Verdict::waiting(format!(
        "assigning pod subnets to joining nodes before the controller manager starts: {detail}"
    )))
}

/// Returns the other nodes if this machine is responsible for assigning their pod subnets.
fn peers_to_assign<'a>(
    ctx: &StageContext<'a>,
    node: &ObservedNode,
) -> Option<&'a [ObservedPeerNode]> {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let is_bootstrapping = observed.orders.bootstrap_ordered
        || (observed.orders.bootstrap_done && is_recently_registered(ctx, node));
    let has_controller_manifest = desired.controllers.iter().any(|file| {
        let seen = observed.host.files.get(&file.path);
        seen.is_some_and(|seen| *seen != Probe::Absent)
    });
    let peers = observed
        .kube
        .peers
        .seen()
        .filter(|_| is_bootstrapping && !has_controller_manifest)?;
    desired
        .built_in_cni_config_if_enabled(&[])
        .map(|_| &**peers)
}

/// Whether no other machine can have assigned a pod subnet. A machine runs a controller manager
/// only after it is a voting etcd member.
fn is_only_assigner(ctx: &StageContext<'_>, peers: &[ObservedPeerNode]) -> bool {
    let voters = |members: &Vec<EtcdMember>| members.iter().filter(|m| !m.learner).count();
    let members = ctx.observed.etcd.members.seen();
    peers.iter().all(|peer| peer.pod_cidrs.is_empty())
        && (peers.is_empty() || members.is_some_and(|all| voters(all) == 1))
}

fn is_recently_registered(ctx: &StageContext<'_>, node: &ObservedNode) -> bool {
    ctx.is_within_period_since(JOINING_PEER_WAIT, node.registered)
}

#[cfg(test)]
mod tests;
