//! Moves etcd's leadership away from the machine that holds the virtual IP.
//!
//! That machine has the busiest API server, which should not share a CPU and a disk with the
//! busiest etcd member. Losing that machine then also does not trigger an etcd election, which
//! takes one to two seconds. Losing the leader still does.
//!
//! Leadership also moves away from a slow disk, because every write waits for the leader's disk.

use super::look::Look;
use crate::action::Action;
use crate::maintenance_lock::{Stand, stand};
use crate::membership::Member;
use crate::verdict::Verdict;

/// Transfers leadership only while every member responds and nobody holds the maintenance lock.
/// During the milliseconds of a transfer, etcd rejects some writes, and writes that a follower
/// forwarded time out after 7 s.
pub(super) fn plan(look: &Look<'_>, members: &[Member]) -> Verdict {
    let (desired, observed) = (look.desired, look.observed);
    let own = members
        .iter()
        .find(|m| m.leader && m.peer_urls.contains(&desired.etcd.peer_url));
    let address = observed.may_lead_where_the_virtual_ip_is() && !observed.etcd.keeps_leadership;
    // A cluster with fewer than three members tolerates no failure, and needs every member's disk
    // for each write.
    let slow = members.len() >= 3
        && observed.etcd.slow_writes.is_some()
        && !observed.etcd.leads_though_slow;
    let why = match (address, slow) {
        (true, _) => "the etcd leader is on the machine that holds the virtual IP",
        (_, true) => "the etcd leader's disk is too slow",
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
