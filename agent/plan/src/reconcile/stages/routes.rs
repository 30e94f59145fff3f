//! The `routes` stage. It maintains the built-in network's routes and tunnel peers, and removes the
//! rules that a disabled kube-proxy left behind.

use super::context::StageContext;
use super::tunnel;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::KUBE_PROXY_CLEANUP_UNIT;
use crate::reconcile::observed::{KubeProxyRemnants, PodRoute};
use crate::reconcile::pod_network::pod_network_paths;
use crate::reconcile::verdict::Verdict;

pub(super) fn plan_pod_routes_and_proxy_cleanup(ctx: &StageContext<'_>) -> Verdict {
    plan_pod_paths(ctx).followed_by(clean_up_proxy_rules(ctx))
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

fn plan_pod_paths(ctx: &StageContext<'_>) -> Verdict {
    if tunnel::is_withdrawing_key(ctx) {
        return Verdict::waiting(
            "the WireGuard tunnel stays up until its key is removed from this machine's Node",
        );
    }
    let mut verdict = wait_for_unreadable_input(ctx).followed_by(tunnel::update_device(ctx));
    if let Some(current) = ctx.observed.host.routes.seen()
        && let Some(paths) = pod_network_paths(ctx.desired, ctx.observed, ctx.now)
    {
        // A peer must exist before its direct route is deleted.
        verdict = verdict
            .followed_by(tunnel::update_peers(ctx, &paths))
            .followed_by(update_direct_routes(current, &paths.direct_routes));
    }
    verdict.followed_by(tunnel::remove_unused_device(ctx))
}

fn wait_for_unreadable_input(ctx: &StageContext<'_>) -> Verdict {
    let (host, kube) = (&ctx.observed.host, &ctx.observed.kube);
    match (&host.routes, &kube.peers, &host.tunnel) {
        (Probe::Unreadable(why), _, _) => {
            Verdict::waiting(format!("cannot read the kernel's routing table: {why}"))
        }
        (_, Probe::Unreadable(why), _) if ctx.desired.uses_built_in_network() => {
            Verdict::waiting(format!(
                "cannot update the routes to other nodes' pods: cannot list the cluster's nodes: {why}"
            ))
        }
        (_, _, Probe::Unreadable(why)) if ctx.desired.config.uses_pod_tunnel() => {
            Verdict::waiting(format!("cannot read the WireGuard interface: {why}"))
        }
        _ => Verdict::Settled,
    }
}

/// Returns the action that turns `current` into the sorted routes `wanted`, if they differ.
fn update_direct_routes(current: &[PodRoute], wanted: &[PodRoute]) -> Option<Action> {
    let mut remove = current.to_vec();
    remove.sort_unstable();
    if remove == wanted {
        return None;
    }
    let missing = wanted
        .iter()
        .filter(|route| remove.binary_search(route).is_err());
    let add: Vec<_> = missing.cloned().collect();
    // A route with a new next hop is replaced rather than removed, so the destination is always
    // reachable.
    remove.retain(|old| wanted.binary_search_by_key(&old.to, |new| new.to).is_err());
    let has_changes = !add.is_empty() || !remove.is_empty();
    has_changes.then_some(Action::SetRoutes { add, remove })
}
