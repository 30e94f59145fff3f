//! The `endpoint` stage, which manages how clients reach the Kubernetes API: the load balancer on
//! every node, and the virtual IP that fails over between control planes. Both are separate systemd
//! units that keep running while the agent is down.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::Role;

use super::context::{StageContext, plan_stale_file_removals};
use super::units;
use crate::etcd::membership::EtcdMember;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::VIRTUAL_IP_UNIT;
use crate::reconcile::observed::ObservedPeerNode;
use crate::reconcile::verdict::Verdict;

pub(super) fn plan_load_balancer_and_vip(ctx: &StageContext<'_>) -> Verdict {
    let desired = ctx.desired;
    // A control plane must know the machines that it shares etcd with or, if it has no etcd member,
    // that a cluster exists. A worker needs the list only for its load balancer or its firewall.
    let needs_control_planes = desired.role.is_control_plane() || desired.load_balancer.is_some();
    if needs_control_planes || desired.is_firewall_enabled() {
        let known = known_control_planes(ctx).filter(|known| *known != desired.control_planes);
        if let Some(addresses) = known {
            return Verdict::from_actions(vec![Action::KeepControlPlanes { addresses }]);
        }
    }
    // A load balancer from an earlier config keeps running until the next boot, because the kubelet
    // still uses it.
    if let Some(unit) = &desired.load_balancer {
        match units::reload_on_change(ctx, unit) {
            Verdict::Settled => {}
            other => return other,
        }
    }
    match &desired.virtual_ip {
        Some(unit) => units::reload_on_change(ctx, unit),
        None => stop_virtual_ip(ctx),
    }
}

/// Returns the sorted addresses of all known control planes, or `None` if there is no new
/// information.
///
/// A machine counts as a control plane until its Node is deleted, however long it is unreachable.
/// etcd members count too, for two reasons. The holder of the virtual IP must talk to a joining
/// machine before that machine's API server is ready, or both would briefly hold the address. A
/// joining machine also learns the members before it has an API server, and its kubelet reaches the
/// cluster through theirs.
fn known_control_planes(ctx: &StageContext<'_>) -> Option<Vec<IpAddr>> {
    let members = ctx.observed.etcd.members.seen();
    let (peers, known) = match &ctx.observed.kube.peers {
        Probe::Seen(peers) => (&**peers, &[][..]),
        _ if members.is_some() && ctx.desired.role == Role::ControlPlane => {
            (&[][..], ctx.desired.control_planes.as_slice())
        }
        _ => return None,
    };
    let own = *ctx.observed.host.node_ip.seen()?;
    let local = (ctx.desired.role == Role::ControlPlane).then_some(own);
    let address = |peer: &ObservedPeerNode| {
        let same = |ip: &&IpAddr| ip.is_ipv4() == own.is_ipv4();
        peer.addresses.iter().find(same).copied()
    };
    let others = peers.iter().filter(|p| p.control_plane).filter_map(address);
    let members = members
        .into_iter()
        .flatten()
        .filter_map(EtcdMember::address);
    let members = members.filter(|ip| ip.is_ipv4() == own.is_ipv4());
    let all = others.chain(local).chain(members);
    let all: BTreeSet<IpAddr> = all.chain(known.iter().copied()).collect();
    (!all.is_empty()).then(|| all.into_iter().collect())
}

/// Stops keepalived and removes its files if an earlier config had a virtual IP.
fn stop_virtual_ip(ctx: &StageContext<'_>) -> Verdict {
    // The virtual IP may be absent from the desired state only because the machine briefly has no
    // address.
    if ctx.observed.host.node_ip.seen().is_none() {
        return Verdict::waiting("this machine has no IP address yet");
    }
    let mut actions = plan_stale_file_removals(ctx, "/etc/keepalived/");
    if !actions.is_empty() {
        let unit = VIRTUAL_IP_UNIT.to_owned();
        // Remove the files last, because their presence shows that the unit still has to be
        // stopped.
        actions.insert(0, Action::StopUnit { unit });
    }
    Verdict::from_actions(actions)
}

#[cfg(test)]
mod tests;
