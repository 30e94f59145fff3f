//! The `space` stage, which defragments etcd's database to reclaim unused space. If the database is
//! full, its history is compacted too.

use super::etcd_address::begun;
use super::look::Look;
use super::maintenance_lock::before;
use crate::action::Action;
use crate::etcd_health::{FRAGMENTED, MemberStatus, NOSPACE};
use crate::maintenance_lock::{DEFRAGMENT, Purpose};
use crate::membership::{Member, absence_refused};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// The smallest database file that is worth defragmenting. A smaller file would not free enough
/// space to justify pausing the member.
const WORTH: u64 = 100 << 20;

const DATA: &str = "/var/lib/etcd";

/// Defragments etcd if needed. This stage never blocks, because nothing on the machine depends on
/// it; a failure is reported as a condition.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let open = observed.orders.etcd.seen().is_some_and(|order| !order.done);
    let Some(members) = observed.etcd.members.seen().filter(|_| !open) else {
        return Verdict::Settled;
    };
    let Some(own) = begun(look, members).filter(|_| !observed.orders.going_down) else {
        return Verdict::Settled;
    };
    match observed
        .etcd
        .alarms
        .iter()
        .any(|(_, alarm)| alarm == NOSPACE)
    {
        true if own.leader => make_room(look, members),
        true => Verdict::Settled,
        false => give_back(look, members, own),
    }
}

fn told<'a>(look: &Look<'a>, member: &Member) -> Option<&'a MemberStatus> {
    look.observed.etcd.told.get(&member.id)
}

// Recovers from a NOSPACE alarm. Nobody can acquire the maintenance lock while etcd rejects writes,
// so the leader's machine defragments all members, one at a time.
fn make_room(look: &Look<'_>, members: &[Member]) -> Verdict {
    let tight = |member: &&Member| told(look, member).is_some_and(MemberStatus::has_hardly_room);
    let mut next: Vec<_> = members.iter().filter(tight).collect();
    next.sort_by_key(|member| member.leader);
    let lately = |member: &&&Member| look.observed.etcd.defragmented.contains(&member.id);
    if let Some(member) = next.iter().find(|member| !lately(member)) {
        return defragment(member, true).map_or(Verdict::Settled, |act| Verdict::act(vec![act]));
    }
    let answers = |id| {
        members
            .iter()
            .any(|m| m.id == id && told(look, m).is_some())
    };
    let mut raised = look.observed.etcd.alarms.iter();
    let room = next.is_empty() && raised.all(|(id, alarm)| alarm != NOSPACE || answers(*id));
    if !room {
        return Verdict::Settled;
    }
    let disarm = |(id, alarm): &(_, String)| Action::DisarmAlarm {
        id: *id,
        alarm: alarm.clone(),
        why: "the etcd database has free space again",
    };
    let full = look.observed.etcd.alarms.iter();
    let full = full.filter(|(_, alarm)| alarm == NOSPACE);
    Verdict::act(full.map(disarm).collect())
}

// Each machine defragments its own member under the maintenance lock. The etcd leader goes last.
fn give_back(look: &Look<'_>, members: &[Member], own: &Member) -> Verdict {
    let worth = |member: &Member| {
        let told = told(look, member);
        told.is_some_and(|told| told.db_bytes >= WORTH && told.fragmentation() >= FRAGMENTED)
    };
    let lately = look.observed.etcd.defragmented.contains(&own.id);
    let well = members.iter().all(|m| m.answers() && !m.learner);
    let others = || members.iter().filter(|m| m.id != own.id);
    if !worth(own) || lately || !well || (own.leader && others().any(worth)) {
        return Verdict::Settled;
    }
    // If the cluster cannot serve without this member, pause it only once the database is half
    // full, because a full database is worse.
    let alone = members.len() == 1 || absence_refused(members, own.id).is_some();
    if alone && !told(look, own).is_some_and(MemberStatus::is_half_full) {
        return Verdict::Settled;
    }
    // Defragmenting writes a second copy of the live data while the log keeps growing, and etcd
    // exits if its disk fills up.
    let free = look
        .observed
        .host
        .file_systems
        .get(DATA)
        .and_then(Probe::seen);
    let fits =
        |told: &MemberStatus| free.is_some_and(|room| room.free_bytes / 2 >= told.db_bytes_in_use);
    if !told(look, own).is_some_and(fits) {
        return Verdict::Settled;
    }
    let Some(act) = defragment(own, false) else {
        return Verdict::Settled;
    };
    let waits = "cannot defragment etcd yet";
    match before(look, Purpose::RestartEtcd, Some(DEFRAGMENT), waits) {
        Ok(first) => Verdict::act([first, vec![act]].concat()),
        Err(Verdict::Act { actions }) => Verdict::act(actions),
        Err(_) => Verdict::Settled,
    }
}

fn defragment(member: &Member, full: bool) -> Option<Action> {
    Some(Action::DefragmentEtcd {
        id: member.id,
        name: member.shown().to_owned(),
        ip: member.address()?,
        full,
    })
}

#[cfg(test)]
mod tests;
