//! Plans the pod network's WireGuard device for the `firewall`, `node`, `network` and `routes` stages.
//!
//! To switch on, a node creates the device, publishes its key, and then deletes its direct routes to
//! nodes that have keys. To switch off, a node withdraws its key, adds direct routes, and then
//! deletes the device. No verdict depends on a handshake, so a dead peer blocks nothing.

use super::context::StageContext;
use crate::health::probe::Probe;
use crate::network::tunnel::{PublishedTunnelKey, TUNNEL_KEY_ANNOTATION, TunnelPeer};
use crate::reconcile::action::Action;
use crate::reconcile::observed::ObservedNode;
use crate::reconcile::pod_network::{PodNetworkPaths, published_key};
use crate::render::NodePatch;

/// Creates the device. Stages act concurrently, so only one stage may call this.
pub(super) fn create_missing_device(ctx: &StageContext<'_>) -> Option<Action> {
    if !matches!(ctx.observed.host.tunnel, Probe::Absent) {
        return None;
    }
    let node = ctx.observed.kube.node.seen();
    let pod_cidrs = node
        .map(|node| node.pod_cidrs.as_slice())
        .unwrap_or_default();
    let device = ctx.desired.tunnel_device(pod_cidrs)?;
    Some(Action::SetTunnel { device })
}

/// Whether this boot's first CNI config must wait. The device is created after the firewall rules
/// are loaded, and without either, pod traffic would follow the default route in clear text.
pub(super) fn must_delay_first_pod(ctx: &StageContext<'_>) -> bool {
    let host = &ctx.observed.host;
    ctx.desired.config.uses_pod_tunnel()
        && host.tunnel.seen().is_none()
        && host.pod_network.is_none()
}

/// Makes `change` publish or withdraw the node's key. While the device's key is unknown, as after a
/// reboot, the annotation stays, because other nodes would otherwise fall back to clear text.
pub(super) fn update_key_annotation(
    ctx: &StageContext<'_>,
    node: &ObservedNode,
    change: &mut NodePatch,
) {
    change.annotations.remove(TUNNEL_KEY_ANNOTATION);
    let wanted = if ctx.desired.config.uses_pod_tunnel() {
        let tunnel = ctx.observed.host.tunnel.seen();
        let Some(key) = tunnel.and_then(|tunnel| tunnel.public_key) else {
            return;
        };
        Some(key.to_string())
    } else {
        None
    };
    if node.annotations.get(TUNNEL_KEY_ANNOTATION) != wanted.as_ref() {
        change
            .annotations
            .insert(TUNNEL_KEY_ANNOTATION.to_owned(), wanted);
    }
}

/// Corrects the key, MTU, addresses and routes of an existing device.
pub(super) fn update_device(ctx: &StageContext<'_>) -> Option<Action> {
    let tunnel = ctx.observed.host.tunnel.seen()?;
    let device = ctx
        .desired
        .tunnel_device(&ctx.observed.kube.node.seen()?.pod_cidrs)?;
    let is_outdated = tunnel.public_key.is_none() || tunnel.device != device;
    is_outdated.then_some(Action::SetTunnel { device })
}

/// Updates only the peers that differ, so that other sessions are not disturbed.
pub(super) fn update_peers(ctx: &StageContext<'_>, paths: &PodNetworkPaths<'_>) -> Option<Action> {
    let tunnel = ctx.observed.host.tunnel.seen()?;
    if !ctx.desired.config.uses_pod_tunnel() {
        return None;
    }
    // WireGuard replies to the address from which a peer sends, such as a second NIC's. Such an
    // endpoint stays for as long as it works.
    let is_current = |wanted: &TunnelPeer| {
        tunnel.peer(&wanted.public_key).is_some_and(|peer| {
            peer.allowed_ips == wanted.allowed_ips
                && (peer.endpoint == Some(wanted.endpoint) || peer.has_recent_handshake(ctx.now))
        })
    };
    let wanted = paths.tunnel_peers.values().map(|(_, peer)| peer);
    let set: Vec<_> = wanted.filter(|peer| !is_current(peer)).cloned().collect();
    let keys = tunnel.peers.iter().map(|peer| peer.public_key);
    let remove: Vec<_> = keys
        .filter(|key| !paths.tunnel_peers.contains_key(key))
        .collect();
    let has_changes = !set.is_empty() || !remove.is_empty();
    has_changes.then_some(Action::SetTunnelPeers { set, remove })
}

/// Deletes a device that the config no longer has. After a reboot, only the key is left to delete.
pub(super) fn remove_unused_device(ctx: &StageContext<'_>) -> Option<Action> {
    let has_unused_key = !ctx.desired.config.uses_pod_tunnel() && ctx.observed.host.has_tunnel_key;
    (has_unused_device(ctx) || has_unused_key).then_some(Action::RemoveTunnel)
}

/// Whether the config has no tunnel, but other nodes may still send through the device.
pub(super) fn is_withdrawing_key(ctx: &StageContext<'_>) -> bool {
    let node = ctx.observed.kube.node.seen();
    has_unused_device(ctx)
        && ctx.desired.uses_built_in_network()
        && node.is_none_or(|node| published_key(node) != PublishedTunnelKey::Missing)
}

fn has_unused_device(ctx: &StageContext<'_>) -> bool {
    !ctx.desired.config.uses_pod_tunnel() && ctx.observed.host.tunnel.seen().is_some()
}
