//! The `routes` stage. It maintains the built-in network's routes to other nodes' pods, and removes
//! the rules that a disabled kube-proxy left behind.

use std::collections::BTreeSet;

use super::context::StageContext;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::KUBE_PROXY_CLEANUP_UNIT;
use crate::reconcile::observed::{KubeProxyRemnants, PodRoute};
use crate::reconcile::verdict::Verdict;

pub(super) fn plan_pod_routes_and_proxy_cleanup(ctx: &StageContext<'_>) -> Verdict {
    match (plan_pod_routes(ctx), clean_up_proxy_rules(ctx)) {
        (Verdict::Act { mut actions }, cleanup) => {
            actions.extend(cleanup);
            Verdict::from_actions(actions)
        }
        (_, Some(cleanup)) => Verdict::from_actions(vec![cleanup]),
        (verdict, None) => verdict,
    }
}

/// Removes the rules of a kube-proxy that was disabled, which deleting its pod does not do. The
/// decision is based on observed rules rather than a stored flag, so it also covers a kube-proxy
/// that came back for a while.
fn clean_up_proxy_rules(ctx: &StageContext<'_>) -> Option<Action> {
    let has_leftovers =
        !ctx.desired.has_kube_proxy() && ctx.observed.kube.proxy_left == KubeProxyRemnants::Rules;
    has_leftovers.then(|| Action::RestartUnit {
        unit: KUBE_PROXY_CLEANUP_UNIT.to_owned(),
        inputs: String::new(),
    })
}

fn plan_pod_routes(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    let (Probe::Seen(current), Probe::Seen(wanted)) = (&observed.host.routes, desired_routes(ctx))
    else {
        return match (&observed.host.routes, &observed.kube.peers) {
            (Probe::Unreadable(why), _) => {
                Verdict::waiting(format!("cannot read the kernel's routing table: {why}"))
            }
            (_, Probe::Unreadable(why)) => Verdict::waiting(format!(
                "cannot update the routes to other nodes' pods: cannot list the cluster's nodes: {why}"
            )),
            _ => Verdict::Settled,
        };
    };
    let current: BTreeSet<PodRoute> = current.iter().cloned().collect();
    let add: Vec<_> = wanted.difference(&current).cloned().collect();
    let remove: Vec<_> = current
        .difference(&wanted)
        // A route with a new next hop is replaced rather than removed, so the destination is always
        // reachable.
        .filter(|old| !wanted.iter().any(|new| new.to == old.to))
        .cloned()
        .collect();
    if add.is_empty() && remove.is_empty() {
        return Verdict::Settled;
    }
    Verdict::from_actions(vec![Action::SetRoutes { add, remove }])
}

// Returns the desired routes to other nodes' pod subnets. If the node list cannot be read, the
// result is unreadable too, so that no route is removed.
fn desired_routes(ctx: &StageContext<'_>) -> Probe<BTreeSet<PodRoute>> {
    if ctx.desired.built_in_cni_config_if_enabled(&[]).is_none() {
        return Probe::Seen(BTreeSet::new());
    }
    let peers = match &ctx.observed.kube.peers {
        Probe::Seen(peers) => peers,
        Probe::Absent => return Probe::Absent,
        Probe::Unreadable(why) => return Probe::Unreadable(why.clone()),
    };
    let mut routes = BTreeSet::new();
    for peer in peers.iter().filter(|p| p.name != ctx.desired.hostname) {
        for to in &peer.pod_cidrs {
            // A node can register with any subnet. Accept only subnets in the pod range, so that it
            // cannot attract other traffic.
            let in_pod_range = ctx.desired.pod_subnets().iter().any(|all| all.contains(to));
            let same = |ip: &&std::net::IpAddr| ip.is_ipv4() == to.addr().is_ipv4();
            if let Some(via) = peer.addresses.iter().find(same).filter(|_| in_pod_range) {
                routes.insert(PodRoute {
                    to: to.trunc(),
                    via: *via,
                });
            }
        }
    }
    Probe::Seen(routes)
}
