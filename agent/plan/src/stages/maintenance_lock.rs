//! One control plane at a time: what takes etcd or an API server of this machine away from the others
//! has its turn first. `lock_release` gives it back.

use super::etcd_address::begun;
use super::look::Look;
use crate::action::Action;
use crate::maintenance_lock::{FALTER, MaintenanceLock, Purpose, Stand, stand};
use crate::membership::Member;
use crate::verdict::Verdict;

/// Whether others share etcd, and it answered a moment ago: then it may do so in the next, and say whose turn
/// it is.
pub(super) fn quorum_just_lost(look: &Look<'_>) -> bool {
    look.observed.etcd.quorum_recently_lost && look.desired.has_company()
}

/// What is to be done right before something that needs this machine's turn. Without it: what is to be
/// done, or said, instead.
///
/// A turn that is this machine's is made to last once more, so that what follows never happens under one
/// that was lost since it was looked at. Who can ask nobody has nobody to ask: without an answer of
/// etcd, whose own API server has none either, nothing is taken from anybody. One look without an answer does
/// not say that: the others may only be electing, and what is new here be what broke another machine.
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
            return Err(Verdict::wait(format!("{waits}: this machine goes down")));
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
        // Another may be quicker: the next look knows.
        Err(Verdict::act(vec![take]))
    }
}

/// This machine's member, by the members' list, and the list.
pub(super) fn own<'a>(look: &Look<'a>) -> Option<(&'a [Member], &'a Member)> {
    let members = look.observed.etcd.members.seen()?;
    Some((members, begun(look, members)?))
}

#[cfg(test)]
pub(super) mod tests;
