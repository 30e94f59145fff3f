//! Finds this machine's member in etcd's member list, and handles changes of the machine's address.

use super::etcd_members::promotion;
use super::look::Look;
use crate::action::Action;
use crate::membership::{Member, address_of};
use crate::verdict::Verdict;

/// Returns this machine's entry in etcd's member list.
pub(super) fn own<'a>(look: &Look<'_>, members: &'a [Member]) -> Option<&'a Member> {
    look.observed.etcd.own(&look.desired.etcd.peer_url, members)
}

/// Returns this machine's entry in etcd's member list, for a member that has already started. If
/// the bootstrap member's address changes before its ID is stored, it is found by name. That is
/// safe because only the local member was queried.
pub(super) fn begun<'a>(look: &Look<'_>, members: &'a [Member]) -> Option<&'a Member> {
    let first = look.observed.etcd.membership.seen().is_none();
    let name = &look.desired.hostname;
    let named = || members.iter().find(|m| first && m.name == *name);
    own(look, members).or_else(named)
}

/// Whether the peer URL has an unspecified address, which means that this machine has no IP
/// address.
pub(super) fn lacks_address(peer_url: &str) -> bool {
    address_of(peer_url).is_some_and(|ip| ip.is_unspecified())
}

/// Whether the other members try to reach this machine's member at an address where it does not
/// listen. The member list has either the new address already, or an old address that the machine
/// no longer has.
pub(super) fn listed_elsewhere(look: &Look<'_>, own: &Member) -> bool {
    let told = own.peer_urls.contains(&look.desired.etcd.peer_url);
    let there = |ip| look.observed.host.addresses.contains(&ip);
    look.observed.etcd.member_at_old_address && (told || !own.address().is_some_and(there))
}

/// Whether the local member responds at the machine's current address. If so, updating the member
/// list is enough to make it reachable and disrupts nobody, even if other settings still need a
/// restart.
pub(super) fn there(look: &Look<'_>, own: &Member) -> bool {
    !look.observed.etcd.member_at_old_address && own.answers()
}

/// Blocks a machine whose disk is a clone of a running member's disk. Call this only while etcd is
/// not running on this machine: a member that responds at another machine's address is then the
/// original.
pub(super) fn cloned(look: &Look<'_>, own: &Member) -> Option<Verdict> {
    let address = own.address()?;
    let elsewhere = !look.observed.host.addresses.contains(&address)
        && !own.peer_urls.contains(&look.desired.etcd.peer_url);
    (elsewhere && own.answers()).then(|| {
        Verdict::blocked(
            format!(
                "refusing to start etcd: member {} is already running at {address}, so this machine's disk is a clone of that machine's disk",
                own.shown()
            ),
            "delete this clone, and clone only machines that never had a config; to move the etcd member here instead, turn off the original machine",
        )
    })
}

/// Updates the member's peer URL in the cluster after this machine's address has changed. The
/// update precedes the manifest change, so that after a power failure only the manifest remains to
/// be written.
pub(super) fn moved(look: &Look<'_>, members: &[Member], own: &Member) -> Option<Verdict> {
    let (url, name) = (&look.desired.etcd.peer_url, &look.desired.hostname);
    if own.peer_urls.contains(url) || lacks_address(url) {
        return None;
    }
    if let Some(other) = members.iter().find(|m| m.peer_urls.contains(url)) {
        return Some(Verdict::blocked(
            format!(
                "this machine's etcd peer address {url} is already used by etcd member {}",
                other.shown()
            ),
            format!(
                "give this machine a different address or, if etcd member {0} is permanently gone: machinectl etcd remove {1}",
                other.shown(),
                other.id
            ),
        ));
    }
    if own.learner {
        // etcd up to 3.6.11 treats a learner as a voter after its peer URL is updated.
        let promoted = || promotion(members, own);
        let waits = || Verdict::wait("waiting for this machine's etcd learner to be promoted before its address is updated");
        return Some(if own.answers() {
            promoted().unwrap_or_else(waits)
        } else {
            Verdict::blocked(
                "this machine's address changed while its etcd member was still a learner",
                format!("machinectl etcd leave --discard -n {name} discards the learner, and the machine then rejoins etcd"),
            )
        });
    }
    Some(Verdict::act(vec![Action::UpdateMember {
        id: own.id,
        name: own.shown().to_owned(),
        peer_url: url.clone(),
    }]))
}

#[cfg(test)]
mod tests;
