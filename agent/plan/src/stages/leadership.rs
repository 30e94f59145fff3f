//! etcd is led where the virtual IP is not: the API server that everybody comes to by the address, and
//! etcd's leader, each the busiest of its kind, do not share a processor and a disk, and the loss of the address'
//! holder is not an election too, which takes etcd one to two seconds. The loss of the leader still is.
//!
//! Nor is it led from a slow disk, which all writes would wait for.

use super::look::Look;
use crate::action::Action;
use crate::maintenance_lock::{Stand, stand};
use crate::membership::Member;
use crate::verdict::Verdict;

/// Only while every voter answers and nobody is away by turn: of what is written in the milliseconds in which
/// leadership moves etcd refuses some, and lets what a follower passed on time out (7 s).
pub(super) fn plan(look: &Look<'_>, members: &[Member]) -> Verdict {
    let (desired, observed) = (look.desired, look.observed);
    let own = members
        .iter()
        .find(|m| m.leader && m.peer_urls.contains(&desired.etcd.peer_url));
    let address = observed.may_lead_where_the_virtual_ip_is() && !observed.etcd.keeps_leadership;
    // Fewer do not outlive a loss, and need each member's disk for each write.
    let slow = members.len() >= 3
        && observed.etcd.slow_writes.is_some()
        && !observed.etcd.leads_though_slow;
    let why = match (address, slow) {
        (true, _) => "it leads where the virtual IP is",
        (_, true) => "its disk is too slow to lead",
        _ => return Verdict::Settled,
    };
    let Some(own) = own else {
        return Verdict::Settled;
    };
    let nobody_is_away = matches!(
        stand(members, own.id, &observed.etcd.maintenance_lock),
        Stand::Free(_)
    );
    let whole = members.iter().all(Member::answers);
    if whole && nobody_is_away && !observed.orders.going_down {
        Verdict::act(vec![Action::ForfeitLeadership {
            id: own.id,
            name: own.name.clone(),
            why,
        }])
    } else {
        Verdict::Settled
    }
}

#[cfg(test)]
mod tests;
