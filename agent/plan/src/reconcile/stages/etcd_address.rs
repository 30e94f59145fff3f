//! Finds this machine's member in etcd's member list, and handles changes of the machine's address.

use super::context::StageContext;
use super::etcd_members::promote_if_caught_up;
use crate::etcd::membership::{EtcdMember, peer_url_ip};
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Returns this machine's entry in etcd's member list.
pub(super) fn find_local_member<'a>(
    ctx: &StageContext<'_>,
    members: &'a [EtcdMember],
) -> Option<&'a EtcdMember> {
    ctx.observed
        .etcd
        .own_member(&ctx.desired.etcd.peer_url, members)
}

/// Returns this machine's entry in etcd's member list, for a member that has already started. If
/// the bootstrap member's address changes before its ID is stored, it is found by name. That is
/// safe because only the local member was queried.
pub(super) fn find_local_member_by_id_or_name<'a>(
    ctx: &StageContext<'_>,
    members: &'a [EtcdMember],
) -> Option<&'a EtcdMember> {
    let id_unknown = ctx.observed.etcd.membership.seen().is_none();
    let name = &ctx.desired.hostname;
    let named = || members.iter().find(|m| id_unknown && m.name == *name);
    find_local_member(ctx, members).or_else(named)
}

/// Whether the peer URL has an unspecified address, which means that this machine has no IP
/// address.
pub(super) fn has_unspecified_ip(peer_url: &str) -> bool {
    peer_url_ip(peer_url).is_some_and(|ip| ip.is_unspecified())
}

/// Whether the other members try to reach this machine's member at an address where it does not
/// listen. The member list has either the new address already, or an old address that the machine
/// no longer has.
pub(super) fn is_listed_at_wrong_address(ctx: &StageContext<'_>, local: &EtcdMember) -> bool {
    let listed_at_new_address = local.peer_urls.contains(&ctx.desired.etcd.peer_url);
    let has_address = |ip| ctx.observed.host.addresses.contains(&ip);
    ctx.observed.etcd.member_at_old_address
        && (listed_at_new_address || !local.address().is_some_and(has_address))
}

/// Whether the local member responds at the machine's current address. If so, updating the member
/// list is enough to make it reachable and disrupts nobody, even if other settings still need a
/// restart.
pub(super) fn responds_at_current_address(ctx: &StageContext<'_>, local: &EtcdMember) -> bool {
    !ctx.observed.etcd.member_at_old_address && local.is_responding()
}

/// Blocks a machine whose disk is a clone of a running member's disk. Call this only while etcd is
/// not running on this machine: a member that responds at another machine's address is then the
/// original.
pub(super) fn check_cloned_disk(ctx: &StageContext<'_>, local: &EtcdMember) -> Option<Verdict> {
    let address = local.address()?;
    let elsewhere = !ctx.observed.host.addresses.contains(&address)
        && !local.peer_urls.contains(&ctx.desired.etcd.peer_url);
    (elsewhere && local.is_responding()).then(|| {
        Verdict::needs_operator(
            format!(
                "refusing to start etcd: member {} is already running at {address}, so this \
                 machine's disk is a clone of that machine's disk",
                local.display_name()
            ),
            "delete this clone, and clone only machines that never had a config; to move the etcd \
             member here instead, turn off the original machine",
        )
    })
}

/// Updates the member's peer URL in the cluster after this machine's address has changed. The
/// update precedes the manifest change, so that after a power failure only the manifest remains to
/// be written.
pub(super) fn plan_address_change(
    ctx: &StageContext<'_>,
    members: &[EtcdMember],
    local: &EtcdMember,
) -> Option<Verdict> {
    let (url, name) = (&ctx.desired.etcd.peer_url, &ctx.desired.hostname);
    if local.peer_urls.contains(url) || has_unspecified_ip(url) {
        return None;
    }
    if let Some(other) = members.iter().find(|m| m.peer_urls.contains(url)) {
        return Some(Verdict::needs_operator(
            format!(
                "this machine's etcd peer address {url} is already used by etcd member {}",
                other.display_name()
            ),
            format!(
                "give this machine a different address or, if etcd member {0} is permanently gone: machinectl etcd remove-member {1}",
                other.display_name(),
                other.id
            ),
        ));
    }
    if local.learner {
        // etcd up to 3.6.11 treats a learner as a voter after its peer URL is updated.
        let promoted = || promote_if_caught_up(ctx, members, local);
        let wait_verdict = || {
            Verdict::waiting(
                "waiting for this machine's etcd learner to be promoted before its address is updated",
            )
        };
        return Some(if local.is_responding() {
            promoted().unwrap_or_else(wait_verdict)
        } else {
            Verdict::needs_operator(
                "this machine's address changed while its etcd member was still a learner",
                format!(
                    "machinectl etcd leave --discard -n {name} discards the learner, and the machine then rejoins etcd"
                ),
            )
        });
    }
    Some(Verdict::from_actions(vec![Action::UpdateMember {
        id: local.id,
        name: local.display_name().to_owned(),
        peer_url: url.clone(),
    }]))
}

#[cfg(test)]
mod tests;
