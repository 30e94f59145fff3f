//! The `endpoint` stage, which manages how clients reach the Kubernetes API: the load balancer on
//! every node, and the virtual IP that fails over between control planes. Both are separate systemd
//! units that keep running while the agent is down.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::Role;

use super::look::{Look, removals};
use super::units;
use crate::action::Action;
use crate::desired::VIRTUAL_IP;
use crate::membership::Member;
use crate::observed::{PeerSeen, Probe};
use crate::verdict::Verdict;

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let desired = look.desired;
    // A control plane must know the machines that it shares etcd with or, if it has no etcd member,
    // that a cluster exists. A worker needs the list only for its load balancer or its firewall.
    let shares = desired.role.is_control_plane() || desired.load_balancer.is_some();
    if shares || desired.keeps_strangers_out() {
        let known = control_planes(look).filter(|known| *known != desired.control_planes);
        if let Some(addresses) = known {
            return Verdict::act(vec![Action::KeepControlPlanes { addresses }]);
        }
    }
    // A load balancer from an earlier config keeps running until the next boot, because the kubelet
    // still uses it.
    if let Some(unit) = &desired.load_balancer {
        match units::reloaded(look, unit) {
            Verdict::Settled => {}
            other => return other,
        }
    }
    match &desired.virtual_ip {
        Some(unit) => units::reloaded(look, unit),
        None => stopped(look),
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
fn control_planes(look: &Look<'_>) -> Option<Vec<IpAddr>> {
    let members = look.observed.etcd.members.seen();
    let (peers, known) = match &look.observed.kube.peers {
        Probe::Seen(peers) => (&**peers, &[][..]),
        _ if members.is_some() && look.desired.role == Role::ControlPlane => {
            (&[][..], look.desired.control_planes.as_slice())
        }
        _ => return None,
    };
    let own = *look.observed.host.node_ip.seen()?;
    let here = (look.desired.role == Role::ControlPlane).then_some(own);
    let address = |peer: &PeerSeen| {
        let same = |ip: &&IpAddr| ip.is_ipv4() == own.is_ipv4();
        peer.addresses.iter().find(same).copied()
    };
    let others = peers.iter().filter(|p| p.control_plane).filter_map(address);
    let members = members.into_iter().flatten().filter_map(Member::address);
    let members = members.filter(|ip| ip.is_ipv4() == own.is_ipv4());
    let all = others.chain(here).chain(members);
    let all: BTreeSet<IpAddr> = all.chain(known.iter().copied()).collect();
    (!all.is_empty()).then(|| all.into_iter().collect())
}

/// Stops keepalived and removes its files if an earlier config had a virtual IP.
fn stopped(look: &Look<'_>) -> Verdict {
    // The virtual IP may be absent from the desired state only because the machine briefly has no
    // address.
    if look.observed.host.node_ip.seen().is_none() {
        return Verdict::wait("this machine has no IP address yet");
    }
    let mut actions = removals(look, "/etc/keepalived/");
    if !actions.is_empty() {
        let unit = VIRTUAL_IP.to_owned();
        // Remove the files last, because their presence shows that the unit still has to be
        // stopped.
        actions.insert(0, Action::StopUnit { unit });
    }
    Verdict::act(actions)
}

#[cfg(test)]
mod tests;
