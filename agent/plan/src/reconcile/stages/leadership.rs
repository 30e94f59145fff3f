//! Moves etcd's leadership away from the machine that holds the virtual IP.
//!
//! That machine has the busiest API server, which should not share a CPU and a disk with the
//! busiest etcd member. Losing that machine then also does not trigger an etcd election, which
//! takes one to two seconds. Losing the leader still does.
//!
//! Leadership also moves away from a slow disk, because every write waits for the leader's disk.

use super::context::StageContext;
use crate::etcd::maintenance_lock::{LockStatus, lock_status};
use crate::etcd::membership::EtcdMember;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Transfers leadership only while every member responds and nobody holds the maintenance lock.
/// During the milliseconds of a transfer, etcd rejects some writes, and writes that a follower
/// forwarded time out after 7 s.
pub(super) fn plan_etcd_leader_transfer(ctx: &StageContext<'_>, members: &[EtcdMember]) -> Verdict {
    let (desired, observed) = (ctx.desired, ctx.observed);
    let local = members
        .iter()
        .find(|m| m.leader && m.peer_urls.contains(&desired.etcd.peer_url));
    let holds_virtual_ip =
        observed.should_avoid_etcd_leadership() && !observed.etcd.keeps_leadership;
    // A cluster with fewer than three members tolerates no failure, and needs every member's disk
    // for each write.
    let slow = members.len() >= 3
        && observed.etcd.slow_writes.is_some()
        && !observed.etcd.leads_though_slow;
    let why = match (holds_virtual_ip, slow) {
        (true, _) => "the etcd leader is on the machine that holds the virtual IP",
        (_, true) => "the etcd leader's disk is too slow",
        _ => return Verdict::Settled,
    };
    let Some(local) = local else {
        return Verdict::Settled;
    };
    let lock_is_free = matches!(
        lock_status(members, local.id, &observed.etcd.maintenance_lock),
        LockStatus::Free(_)
    );
    let all_respond = members.iter().all(EtcdMember::is_responding);
    if all_respond && lock_is_free && !observed.orders.going_down {
        Verdict::from_actions(vec![Action::ForfeitLeadership {
            id: local.id,
            name: local.name.clone(),
            why,
        }])
    } else {
        Verdict::Settled
    }
}

#[cfg(test)]
mod tests;
