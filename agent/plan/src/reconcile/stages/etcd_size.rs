//! The `space` stage, which defragments etcd's database to reclaim unused space. If the database is
//! full, its history is compacted too.

use super::context::StageContext;
use super::etcd_address::find_local_member_by_id_or_name;
use super::maintenance_lock::plan_lock_acquire_or_renew;
use crate::etcd::health::{DEFRAG_THRESHOLD_PERCENT, NOSPACE_ALARM, ReportedEtcdMemberStatus};
use crate::etcd::maintenance_lock::{DEFRAGMENT_OPERATION, LockPurpose};
use crate::etcd::membership::{EtcdMember, reason_not_to_stop_member};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// The smallest database file that is worth defragmenting. A smaller file would not free enough
/// space to justify pausing the member.
const MIN_DEFRAGMENT_BYTES: u64 = 100 << 20;

const ETCD_DATA_DIR: &str = "/var/lib/etcd";

/// Defragments etcd if needed. This stage never blocks, because nothing on the machine depends on
/// it; a failure is reported as a condition.
pub(super) fn plan_etcd_defragmentation(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    let operation_open = observed
        .orders
        .etcd
        .seen()
        .is_some_and(|operation| !operation.done);
    let Some(members) = observed.etcd.members.seen().filter(|_| !operation_open) else {
        return Verdict::Settled;
    };
    let Some(local) =
        find_local_member_by_id_or_name(ctx, members).filter(|_| !observed.orders.going_down)
    else {
        return Verdict::Settled;
    };
    let has_nospace_alarm = observed
        .etcd
        .alarms
        .iter()
        .any(|(_, alarm)| alarm == NOSPACE_ALARM);
    if !has_nospace_alarm {
        defragment_local_member(ctx, members, local)
    } else if local.leader {
        recover_from_nospace(ctx, members)
    } else {
        Verdict::Settled
    }
}

fn member_status<'a>(
    ctx: &StageContext<'a>,
    member: &EtcdMember,
) -> Option<&'a ReportedEtcdMemberStatus> {
    ctx.observed.etcd.told.get(&member.id)
}

// Recovers from a NOSPACE alarm. Nobody can acquire the maintenance lock while etcd rejects writes,
// so the leader's machine defragments all members, one at a time.
fn recover_from_nospace(ctx: &StageContext<'_>, members: &[EtcdMember]) -> Verdict {
    let nearly_full = |member: &&EtcdMember| {
        member_status(ctx, member).is_some_and(ReportedEtcdMemberStatus::is_db_file_near_quota)
    };
    let mut next: Vec<_> = members.iter().filter(nearly_full).collect();
    next.sort_by_key(|member| member.leader);
    let recently_defragmented =
        |member: &&&EtcdMember| ctx.observed.etcd.defragmented.contains(&member.id);
    if let Some(member) = next.iter().find(|member| !recently_defragmented(member)) {
        return defragment_action(member, true).map_or(Verdict::Settled, |action| {
            Verdict::from_actions(vec![action])
        });
    }
    let has_reported = |id| {
        members
            .iter()
            .any(|m| m.id == id && member_status(ctx, m).is_some())
    };
    let mut raised = ctx.observed.etcd.alarms.iter();
    let has_free_space =
        next.is_empty() && raised.all(|(id, alarm)| alarm != NOSPACE_ALARM || has_reported(*id));
    if !has_free_space {
        return Verdict::Settled;
    }
    let disarm = |(id, alarm): &(_, String)| Action::DisarmAlarm {
        id: *id,
        alarm: alarm.clone(),
        why: "the etcd database has free space again",
    };
    let full = ctx.observed.etcd.alarms.iter();
    let full = full.filter(|(_, alarm)| alarm == NOSPACE_ALARM);
    Verdict::from_actions(full.map(disarm).collect())
}

// Each machine defragments its own member under the maintenance lock. The etcd leader goes last.
fn defragment_local_member(
    ctx: &StageContext<'_>,
    members: &[EtcdMember],
    local: &EtcdMember,
) -> Verdict {
    let worth_defragmenting = |member: &EtcdMember| {
        let status = member_status(ctx, member);
        status.is_some_and(|status| {
            status.db_bytes >= MIN_DEFRAGMENT_BYTES
                && status.fragmentation_percent() >= DEFRAG_THRESHOLD_PERCENT
        })
    };
    let recently_defragmented = ctx.observed.etcd.defragmented.contains(&local.id);
    let all_healthy = members.iter().all(|m| m.is_responding() && !m.learner);
    let others = || members.iter().filter(|m| m.id != local.id);
    // The old members of a takeover never defragment themselves, so the leader cannot wait for them.
    let goes_last = local.leader && ctx.desired.config.takeover().is_none();
    if !worth_defragmenting(local)
        || recently_defragmented
        || !all_healthy
        || (goes_last && others().any(worth_defragmenting))
    {
        return Verdict::Settled;
    }
    // If the cluster cannot serve without this member, pause it only once the database is half
    // full, because a full database is worse.
    let no_redundancy =
        members.len() == 1 || reason_not_to_stop_member(members, local.id).is_some();
    if no_redundancy
        && !member_status(ctx, local)
            .is_some_and(ReportedEtcdMemberStatus::is_db_at_least_half_of_quota)
    {
        return Verdict::Settled;
    }
    // Defragmenting writes a second copy of the live data while the log keeps growing, and etcd
    // exits if its disk fills up.
    let free = ctx
        .observed
        .host
        .file_systems
        .get(ETCD_DATA_DIR)
        .and_then(Probe::seen);
    let fits = |status: &ReportedEtcdMemberStatus| {
        free.is_some_and(|has_free_space| has_free_space.free_bytes / 2 >= status.db_bytes_in_use)
    };
    if !member_status(ctx, local).is_some_and(fits) {
        return Verdict::Settled;
    }
    let Some(action) = defragment_action(local, false) else {
        return Verdict::Settled;
    };
    let blocked_message = "cannot defragment this machine's etcd member yet";
    match plan_lock_acquire_or_renew(
        ctx,
        LockPurpose::RestartEtcd,
        Some(DEFRAGMENT_OPERATION),
        blocked_message,
    ) {
        Ok(lock_actions) => Verdict::from_actions([lock_actions, vec![action]].concat()),
        Err(Verdict::Act { actions }) => Verdict::from_actions(actions),
        Err(_) => Verdict::Settled,
    }
}

fn defragment_action(member: &EtcdMember, full: bool) -> Option<Action> {
    Some(Action::DefragmentEtcd {
        id: member.id,
        name: member.display_name().to_owned(),
        ip: member.address()?,
        full,
    })
}

#[cfg(test)]
mod tests;
