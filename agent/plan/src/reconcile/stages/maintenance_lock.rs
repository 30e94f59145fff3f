//! Acquires the maintenance lock, which lets only one control plane at a time take its etcd member
//! or API server out of service. `lock_release` releases the lock.

use super::context::StageContext;
use super::etcd_address::find_local_member_by_id_or_name;
use crate::etcd::maintenance_lock::{
    ETCD_BRIEFLY_UNREACHABLE_REASON, LockPurpose, LockStatus, MaintenanceLock, lock_status,
};
use crate::etcd::membership::EtcdMember;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Whether etcd is shared with other machines and stopped responding only moments ago. It may soon
/// respond again and report who holds the lock.
pub(super) fn quorum_just_lost(ctx: &StageContext<'_>) -> bool {
    ctx.observed.etcd.quorum_recently_lost && ctx.desired.has_etcd_peers()
}

/// Returns the actions to run just before a step that needs the maintenance lock. If this machine
/// does not hold the lock, the error is the verdict to return instead.
///
/// A lock that this machine holds is renewed, so the step never runs under a lock that was lost
/// since it was observed. If etcd is down, no lock is needed: this machine's API server is down
/// too, so the step disrupts nothing. One failed observation does not prove that etcd is down,
/// though. The members may be electing a leader, and the pending change may be the one that broke
/// another machine.
pub(super) fn plan_lock_acquire_or_renew(
    ctx: &StageContext<'_>,
    purpose: LockPurpose,
    operation_id: Option<&str>,
    blocked_message: &str,
) -> Result<Vec<Action>, Verdict> {
    let (desired, observed) = (ctx.desired, ctx.observed);
    let Some((members, own)) = etcd_members_and_local_member(ctx) else {
        return if quorum_just_lost(ctx) {
            Err(Verdict::waiting(format!(
                "{blocked_message}: {ETCD_BRIEFLY_UNREACHABLE_REASON}"
            )))
        } else {
            Ok(Vec::new())
        };
    };
    let operation = observed.orders.machine.as_ref();
    let is_for_operation =
        operation.is_some_and(|operation| Some(operation.order.id.as_str()) == operation_id);
    let current_lock = match lock_status(members, own.id, &observed.etcd.maintenance_lock) {
        LockStatus::NotNeeded => return Ok(Vec::new()),
        _ if observed.orders.going_down && !is_for_operation => {
            return Err(Verdict::waiting(format!(
                "{blocked_message}: this machine is about to reboot or shut down"
            )));
        }
        LockStatus::Held(maintenance_lock) => {
            let why = format!("{blocked_message}: {}", maintenance_lock.describe_holder());
            return Err(Verdict::needs_operator(
                why,
                maintenance_lock.hint_for_waiting_operator(),
            ));
        }
        LockStatus::Unknown(why) => {
            return Err(Verdict::waiting(format!(
                "{blocked_message}: cannot read the maintenance lock: {why}"
            )));
        }
        LockStatus::Ours(observed_lock) => Some(observed_lock),
        LockStatus::Free(stale_lock) => stale_lock,
    };
    let ours =
        current_lock.is_some_and(|observed_lock| observed_lock.maintenance_lock.member == own.id);
    let acquire = Action::AcquireLock {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: desired.hostname.clone(),
            member: own.id,
            purpose,
            boot: observed.host.boot.clone(),
            since: ctx.now,
            order: operation_id.map(str::to_owned),
        },
        over: current_lock.cloned(),
    };
    if ours {
        Ok(vec![acquire])
    } else {
        // Another machine may acquire the lock first. The next reconcile pass sees the result.
        Err(Verdict::from_actions(vec![acquire]))
    }
}

/// Returns etcd's member list and this machine's member in it.
pub(super) fn etcd_members_and_local_member<'a>(
    ctx: &StageContext<'a>,
) -> Option<(&'a [EtcdMember], &'a EtcdMember)> {
    let members = ctx.observed.etcd.members.seen()?;
    Some((members, find_local_member_by_id_or_name(ctx, members)?))
}

#[cfg(test)]
pub(super) mod tests;
