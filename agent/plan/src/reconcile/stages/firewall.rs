//! The `firewall` stage. No other stage depends on it: if the new rules cannot be loaded, the old
//! rules stay active and everything else continues.

use std::net::IpAddr;

use super::context::StageContext;
use super::{tunnel, units};
use crate::network::address::is_routable_unicast;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Loads the firewall rules, and creates the tunnel device. The rules recognise forged pod addresses
/// by the device's routes, so the device must not wait for kubelet or the API server.
pub(super) fn plan_firewall_and_tunnel_device(ctx: &StageContext<'_>) -> Verdict {
    plan_firewall_reload(ctx).followed_by(tunnel::create_missing_device(ctx))
}

/// Reloads the firewall when its rules change. The rules are replaced atomically, so the machine is
/// never unprotected and no connection is dropped.
fn plan_firewall_reload(ctx: &StageContext<'_>) -> Verdict {
    let reload = units::reload_on_change(ctx, &ctx.desired.firewall);
    let changed = peer_addresses(ctx).filter(|current| *current != ctx.desired.peer_addresses);
    let Some(addresses) = changed else {
        return reload;
    };
    let mut actions = vec![Action::StorePeerAddresses { addresses }];
    // Nodes that join in every pass must not postpone the reload.
    if let Verdict::Act { actions: pending } = reload {
        actions.extend(pending);
    }
    Verdict::from_actions(actions)
}

/// Returns the sorted addresses of the other Nodes that the firewall should admit, or `None` if the
/// Nodes cannot be listed. A kubelet can report any addresses, so each Node contributes at most one
/// per IP family.
fn peer_addresses(ctx: &StageContext<'_>) -> Option<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    if !ctx.desired.is_firewall_enabled() && !ctx.desired.config.uses_pod_tunnel() {
        return Some(addresses);
    }
    for peer in ctx.observed.kube.peers.seen()?.iter() {
        let usable = || peer.addresses.iter().copied().filter(is_routable_unicast);
        addresses.extend(usable().find(IpAddr::is_ipv4));
        addresses.extend(usable().find(IpAddr::is_ipv6));
    }
    addresses.sort_unstable();
    addresses.dedup();
    Some(addresses)
}

#[cfg(test)]
mod tests;
