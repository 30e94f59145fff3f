//! Acquires the maintenance lock, which lets only one control plane at a time take its etcd member
//! or API server out of service. `lock_release` releases the lock.

use super::etcd_address::begun;
use super::look::Look;
use crate::action::Action;
use crate::maintenance_lock::{FALTER, MaintenanceLock, Purpose, Stand, stand};
use crate::membership::Member;
use crate::verdict::Verdict;

/// Whether etcd is shared with other machines and stopped responding only moments ago. It may soon
/// respond again and report who holds the lock.
pub(super) fn quorum_just_lost(look: &Look<'_>) -> bool {
    look.observed.etcd.quorum_recently_lost && look.desired.has_company()
}

/// Returns the actions to run just before a step that needs the maintenance lock. If this machine
/// does not hold the lock, the error is the verdict to return instead.
///
/// A lock that this machine holds is renewed, so the step never runs under a lock that was lost
/// since it was observed. If etcd is down, no lock is needed: this machine's API server is down
/// too, so the step disrupts nothing. One failed observation does not prove that etcd is down,
/// though. The members may be electing a leader, and the pending change may be the one that broke
/// another machine.
pub(super) fn before(
    look: &Look<'_>,
    purpose: Purpose,
    order: Option<&str>,
    waits: &str,
) -> Result<Vec<Action>, Verdict> {
    let (desired, observed) = (look.desired, look.observed);
    let Some((members, own)) = own(look) else {
        return if quorum_just_lost(look) {
            Err(Verdict::wait(format!("{waits}: {FALTER}")))
        } else {
            Ok(Vec::new())
        };
    };
    let open = observed.orders.machine.as_ref();
    let for_that = open.is_some_and(|open| Some(open.order.id.as_str()) == order);
    let over = match stand(members, own.id, &observed.etcd.maintenance_lock) {
        Stand::NotNeeded => return Ok(Vec::new()),
        _ if observed.orders.going_down && !for_that => {
            return Err(Verdict::wait(format!("{waits}: this machine is about to reboot or shut down")));
        }
        Stand::Held(maintenance_lock) => {
            let why = format!("{waits}: {}", maintenance_lock.held());
            return Err(Verdict::blocked(why, maintenance_lock.next_step()));
        }
        Stand::Unknown(why) => {
            return Err(Verdict::wait(format!(
                "{waits}: cannot read the maintenance lock: {why}"
            )));
        }
        Stand::Ours(seen) => Some(seen),
        Stand::Free(left) => left,
    };
    let ours = over.is_some_and(|seen| seen.maintenance_lock.member == own.id);
    let take = Action::AcquireLock {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: desired.hostname.clone(),
            member: own.id,
            purpose,
            boot: observed.host.boot.clone(),
            since: look.now,
            order: order.map(str::to_owned),
        },
        over: over.cloned(),
    };
    if ours {
        Ok(vec![take])
    } else {
        // Another machine may acquire the lock first. The next reconcile pass sees the result.
        Err(Verdict::act(vec![take]))
    }
}

/// Returns etcd's member list and this machine's member in it.
pub(super) fn own<'a>(look: &Look<'a>) -> Option<(&'a [Member], &'a Member)> {
    let members = look.observed.etcd.members.seen()?;
    Some((members, begun(look, members)?))
}

#[cfg(test)]
pub(super) mod tests;
