//! The `etcd` and `members` stages. This machine's etcd member either bootstraps the cluster once
//! on request, or joins as a learner and is promoted when it has caught up. Every step is derived
//! from observations, so any step may be interrupted.
//!
//! Three things must never happen: a second cluster, a quorum lost through the agent's own action,
//! or a member that starts on an empty directory with an identity that it used before.

use machine_config::Role;

use super::context::StageContext;
use super::etcd_address::{
    check_cloned_disk, find_local_member_by_id_or_name, has_unspecified_ip,
    is_listed_at_wrong_address, plan_address_change, responds_at_current_address,
};
use super::etcd_bootstrap::{plan_bootstrap, plan_empty_log_removal};
use super::etcd_dedicated::{no_etcd_peer_verdict, plan_external_etcd};
use super::etcd_members::{find_member_by_id, promote_if_caught_up};
use super::etcd_restart::plan_api_server_stop_before_etcd_restart;
use super::etcd_start::{
    RESTART_DELAYED_PREFIX, is_etcd_started, plan_etcd_start, plan_etcd_stop,
    plan_start_with_existing_data, restart_blocked_verdict, running_etcd_config_if_up_to_date,
};
use super::{etcd_dedicated, etcd_operation, leadership, maintenance_lock, takeover};
use crate::etcd::maintenance_lock::LockPurpose;
use crate::etcd::membership::{
    EtcdMember, EtcdMembershipRecord, reason_not_to_add_voter, reason_not_to_remove_member,
    reason_not_to_restart_member,
};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

const RESET_IN_PROGRESS: &str = "this machine is being reset";

pub(super) fn plan_local_etcd_member(ctx: &StageContext<'_>) -> Verdict {
    let Some(manifest) = &ctx.desired.etcd.start else {
        return plan_external_etcd(ctx);
    };
    let observed = ctx.observed;
    match &observed.orders.etcd {
        Probe::Seen(operation) => {
            if let Some(verdict) = etcd_operation::plan_requested_etcd_operation(ctx, operation) {
                return verdict;
            }
        }
        Probe::Absent => {}
        Probe::Unreadable(why) => {
            return Verdict::waiting(format!("cannot read the pending etcd operation: {why}"));
        }
    }
    let stored = match &observed.etcd.membership {
        Probe::Seen(stored) => Some(stored),
        Probe::Absent => None,
        Probe::Unreadable(why) => {
            return Verdict::waiting(format!(
                "cannot read this machine's stored etcd membership: {why}"
            ));
        }
    };
    if let Some(log) = observed.etcd.empty_log
        && observed.orders.bootstrap_ordered
        && stored.is_none()
    {
        return plan_empty_log_removal(ctx, log);
    }
    match (&observed.etcd.data, stored) {
        (Probe::Unreadable(why), _) => Verdict::waiting(format!(
            "cannot check whether this machine has etcd data: {why}"
        )),
        // During a reset the member list may come from other members, and says nothing about
        // whether this member votes.
        (Probe::Seen(()), None)
            if observed.orders.is_leaving_cluster() && observed.etcd.members.seen().is_some() =>
        {
            Verdict::waiting(RESET_IN_PROGRESS)
        }
        (Probe::Seen(()), stored) => plan_api_server_stop_before_etcd_restart(
            ctx,
            manifest,
            plan_existing_member(ctx, stored, manifest),
        ),
        (Probe::Absent, _) if observed.orders.is_leaving_cluster() => {
            Verdict::waiting(RESET_IN_PROGRESS)
        }
        (Probe::Absent, Some(stored)) => plan_first_start(ctx, stored, manifest),
        (Probe::Absent, None) if observed.orders.bootstrap_ordered => plan_bootstrap(ctx, manifest),
        // A bootstrap may have been cancelled just as etcd was about to start.
        (Probe::Absent, None) if is_etcd_started(ctx, manifest) => {
            Verdict::from_actions(plan_etcd_stop(ctx))
        }
        (Probe::Absent, None) => plan_join(ctx),
    }
}

/// Plans for a machine that has neither etcd data nor a stored membership.
fn plan_join(ctx: &StageContext<'_>) -> Verdict {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        _ if desired.role == Role::Etcd => return no_etcd_peer_verdict(ctx),
        Probe::Unreadable(why) => {
            return Verdict::waiting(format!("no etcd member is responding: {why}"));
        }
        // Never bootstrap again automatically, because the original cluster may still exist on
        // other machines.
        Probe::Absent if observed.orders.bootstrap_done => {
            return Verdict::needs_operator(
                "this machine was an etcd member but has lost its etcd data, and no other member \
                 was found at the cluster endpoint; it will not bootstrap a second cluster",
                "start another control plane so that this machine can rejoin etcd, or restore an etcd snapshot",
            );
        }
        Probe::Absent => {
            return etcd_dedicated::no_cluster_found_verdict(ctx);
        }
    };
    let is_local = |member: &&EtcdMember| member.peer_urls.contains(&desired.etcd.peer_url);
    if let Some(local) = members.iter().find(is_local) {
        return match local.name.as_str() {
            // The member was added, but this machine has no record of it. Either the join was
            // interrupted, or the disk was lost after etcd started and before the others learned
            // its name. The two cases look the same, so the member is never started again.
            "" => remove_stale_member(
                members,
                local,
                "this machine has no record of adding the etcd member",
            ),
            name if *name == desired.hostname => {
                remove_stale_member(members, local, "the etcd member's data is missing")
            }
            // The address belonged to another machine. Never remove a member on a guess.
            name => Verdict::needs_operator(
                format!(
                    "this machine's etcd peer address {} is already used by etcd member {name}",
                    desired.etcd.peer_url
                ),
                format!(
                    "if machine {name} is permanently gone: machinectl etcd remove-member {}",
                    local.id
                ),
            ),
        };
    }
    // A member has this host name but another address. It may be this machine's old member, or a
    // different machine.
    if let Some(same_name) = members.iter().find(|m| m.name == desired.hostname) {
        let (reason, next) = if same_name.is_responding() {
            (
                "is already an etcd member and is responding",
                "give this machine a different hostname".to_owned(),
            )
        } else {
            (
                "is already an etcd member but is not responding",
                format!(
                    "if that etcd member was this machine: machinectl etcd remove-member {}",
                    same_name.id
                ),
            )
        };
        let at = same_name.peer_urls.join(", ");
        let reason = format!(
            "a machine with the same name, {} at {at}, {reason}",
            same_name.name
        );
        return Verdict::needs_operator(reason, next);
    }
    if let Some(learner) = members.iter().find(|m| m.learner) {
        return Verdict::waiting(format!(
            "waiting for etcd learner {} to be promoted, because members join one at a time",
            learner.display_name()
        ));
    }
    match reason_not_to_add_voter(members) {
        Some(why) => Verdict::needs_operator(
            format!("cannot join etcd until more members respond: {why}"),
            "start the unreachable etcd members, or remove those that are permanently gone: machinectl etcd remove-member NAME",
        ),
        None => takeover::check_first_join(ctx)
            .or_else(|| takeover::check_etcd_versions(ctx, members))
            .unwrap_or_else(|| add_as_learner(ctx)),
    }
}

fn add_as_learner(ctx: &StageContext<'_>) -> Verdict {
    Verdict::from_actions(vec![Action::JoinEtcd {
        name: ctx.desired.hostname.clone(),
        peer_url: ctx.desired.etcd.peer_url.clone(),
    }])
}

/// Removes the etcd member that this machine had before it lost its data. That member can never
/// start again.
fn remove_stale_member(members: &[EtcdMember], local: &EtcdMember, why: &str) -> Verdict {
    if local.is_responding() {
        return Verdict::needs_operator(
            "etcd is responding on this machine although its data directory is empty",
            "reboot this machine",
        );
    }
    match reason_not_to_remove_member(members, local.id) {
        Some(why) => Verdict::needs_operator(
            format!("cannot remove this machine's former etcd member: {why}"),
            "start another etcd member, or restore an etcd snapshot",
        ),
        None => Verdict::from_actions(vec![Action::RemoveMember {
            id: local.id,
            name: local.display_name().to_owned(),
            why: why.to_owned(),
        }]),
    }
}

/// Plans for a member that was added to the cluster and stored in the ledger, but whose etcd has
/// not started yet.
fn plan_first_start(
    ctx: &StageContext<'_>,
    stored: &EtcdMembershipRecord,
    manifest: &RenderedFile,
) -> Verdict {
    let observed = ctx.observed;
    match &observed.etcd.members {
        Probe::Seen(members) => match find_member_by_id(members, stored.id) {
            // The member has been removed. Joining again replaces the stored membership.
            None => plan_join(ctx),
            // The member had already started, and the data for its identity is lost.
            Some(local) if !local.name.is_empty() => {
                remove_stale_member(members, local, "the etcd member's data is missing")
            }
            // Either the join was interrupted, or the disk was lost after etcd started and before
            // the others learned its name.
            Some(local) if stored.boot.as_ref() != Some(&observed.host.boot) => {
                remove_stale_member(
                    members,
                    local,
                    "the etcd member was added in an earlier boot and has no data",
                )
            }
            // The member was added with an address that this machine no longer has, so etcd would
            // refuse to start.
            Some(local) if !local.peer_urls.contains(&ctx.desired.etcd.peer_url) => {
                remove_stale_member(
                    members,
                    local,
                    "this machine's address has changed since the etcd member was added",
                )
            }
            Some(local) if !stored.matches_member_list(members) => {
                let name = &ctx.desired.hostname;
                let membership =
                    EtcdMembershipRecord::from_member_list(members, local.id, name, false)
                        .with_boot_id_when_added(&observed.host.boot);
                Verdict::from_actions(vec![Action::KeepMembership { membership }])
            }
            Some(_) => match plan_etcd_start(ctx, manifest) {
                Verdict::Settled => Verdict::waiting("etcd is starting as a learner"),
                other => other,
            },
        },
        Probe::Absent => Verdict::waiting(
            "cannot start this machine's new etcd member: cannot find any etcd member any more",
        ),
        Probe::Unreadable(why) => Verdict::waiting(format!("no etcd member is responding: {why}")),
    }
}

/// Plans for a member that has data. The member counts as a learner until it is observed as a
/// voter.
fn plan_existing_member(
    ctx: &StageContext<'_>,
    stored: Option<&EtcdMembershipRecord>,
    manifest: &RenderedFile,
) -> Verdict {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let members = observed.etcd.members.seen();
    let local = members.and_then(|all| {
        find_local_member_by_id_or_name(ctx, all).or_else(|| find_readded_member(ctx, stored?, all))
    });
    if let Some(orphaned) = check_orphaned_data(ctx, stored, members.map(Vec::as_slice), local) {
        return orphaned;
    }
    let stopped = local.filter(|_| !is_etcd_started(ctx, manifest));
    if let Some(clone_verdict) = stopped.and_then(|local| check_cloned_disk(ctx, local)) {
        return clone_verdict;
    }
    let store = |membership| Verdict::from_actions(vec![Action::KeepMembership { membership }]);
    let new_membership = match (stored, members, local) {
        // The bootstrap member is a voter from the start. Store its identity.
        (None, Some(members), Some(local)) => Some(EtcdMembershipRecord::from_member_list(
            members,
            local.id,
            &desired.hostname,
            true,
        )),
        (Some(stored), Some(members), Some(local)) if stored.id != local.id => {
            Some(EtcdMembershipRecord::from_member_list(
                members,
                local.id,
                &desired.hostname,
                !local.learner,
            ))
        }
        (Some(stored), Some(_), Some(local)) if !stored.voter && !local.learner => {
            Some(EtcdMembershipRecord {
                voter: true,
                boot: None,
                ..stored.clone()
            })
        }
        _ => None,
    };
    let applied_file = running_etcd_config_if_up_to_date(ctx, manifest);
    let restarts = applied_file.is_none() && is_etcd_started(ctx, manifest);
    let address_update = members
        .zip(local)
        .and_then(|(all, local)| plan_address_change(ctx, all, local));
    if let Some(Verdict::Act { actions }) = &address_update
        && restarts
        && local.is_some_and(|local| responds_at_current_address(ctx, local))
    {
        return Verdict::from_actions(actions.clone());
    }
    if restarts {
        // A brief loss of the machine's address is not a reason to reconfigure etcd.
        if has_unspecified_ip(&desired.etcd.peer_url) {
            return Verdict::waiting(
                "this machine has no IP address yet, so etcd keeps its previous address",
            );
        }
        if members.is_none() && maintenance_lock::quorum_just_lost(ctx) {
            return Verdict::waiting(format!(
                "{RESTART_DELAYED_PREFIX}: {}",
                crate::etcd::maintenance_lock::ETCD_BRIEFLY_UNREACHABLE_REASON
            ));
        }
        // New settings restart etcd, which must wait until the other members keep quorum without
        // it. That may take long, so the membership is stored in the meantime. A member that the
        // others cannot reach restarts at once: only a restart makes it reachable, so waiting would
        // never end.
        let refused = members
            .zip(local)
            .and_then(|(all, local)| reason_not_to_restart_member(all, local.id));
        if refused.is_some() && local.is_some_and(|local| is_listed_at_wrong_address(ctx, local)) {
            return plan_start_with_existing_data(ctx);
        }
        if let Some(why) = refused {
            let wait_verdict =
                || restart_blocked_verdict(members.into_iter().flatten(), local, &why);
            return new_membership.map_or_else(wait_verdict, store);
        }
    }
    let Some(file) = applied_file else {
        let verdict = match (
            address_update.unwrap_or_else(|| plan_start_with_existing_data(ctx)),
            restarts,
        ) {
            (Verdict::Act { actions }, true) => restart_under_lock(ctx, local, actions),
            (other, _) => other,
        };
        return match (verdict, new_membership) {
            (Verdict::Blocked { .. }, Some(membership)) => store(membership),
            (verdict, _) => verdict,
        };
    };
    if let Some(address_update) = address_update {
        return address_update;
    }
    if let Some(membership) = new_membership {
        return store(membership);
    }
    match plan_etcd_start(ctx, file) {
        Verdict::Settled => {}
        other => return other,
    }
    match (stored, members, local) {
        (Some(stored), ..) if stored.voter => Verdict::Settled,
        (None, ..) => Verdict::Settled,
        (Some(_), Some(members), Some(local)) => promote_if_caught_up(ctx, members, local)
            .unwrap_or_else(|| {
                Verdict::waiting(
                    "this machine's etcd learner is catching up with the other members",
                )
            }),
        (Some(_), None, _) | (Some(_), Some(_), None) => match &observed.etcd.members {
            Probe::Unreadable(why) => {
                Verdict::waiting(format!("no etcd member is responding: {why}"))
            }
            _ => Verdict::waiting(
                "this machine's etcd learner cannot be promoted: cannot find any other etcd member",
            ),
        },
    }
}

/// Runs actions that restart a running etcd member under the maintenance lock. A member that is
/// unreachable or not responding restarts without the lock: its restart costs the others nothing,
/// and the lock's holder may be waiting for it. The caller has already checked quorum.
fn restart_under_lock(
    ctx: &StageContext<'_>,
    local: Option<&EtcdMember>,
    actions: Vec<Action>,
) -> Verdict {
    match maintenance_lock::plan_lock_acquire_or_renew(
        ctx,
        LockPurpose::RestartEtcd,
        None,
        RESTART_DELAYED_PREFIX,
    ) {
        Ok(lock_actions) => Verdict::from_actions([lock_actions, actions].concat()),
        Err(_) if local.is_some_and(|local| is_listed_at_wrong_address(ctx, local)) => {
            Verdict::from_actions(actions)
        }
        // A verdict with a next step means that another machine holds the lock.
        Err(Verdict::Blocked {
            next_step: Some(_), ..
        }) if local.is_some_and(|local| !local.is_responding()) => Verdict::from_actions(actions),
        Err(other) => other,
    }
}

/// Finds this machine's member if the stored member ID is out of date. That happens when the stored
/// member was removed before it started, and the response to adding its replacement was lost. No
/// other machine can have started with this machine's name and address.
fn find_readded_member<'a>(
    ctx: &StageContext<'_>,
    stored: &EtcdMembershipRecord,
    members: &'a [EtcdMember],
) -> Option<&'a EtcdMember> {
    let desired = ctx.desired;
    let is_ours = |m: &&EtcdMember| {
        m.peer_urls.contains(&desired.etcd.peer_url) && m.name == desired.hostname
    };
    let lost = !stored.voter && find_member_by_id(members, stored.id).is_none();
    members.iter().find(is_ours).filter(|_| lost)
}

/// Returns a blocking verdict if this machine's etcd data no longer belongs to any cluster. Either
/// a quorum has removed its member, or a member's address now responds for another cluster, because
/// etcd was recovered elsewhere.
fn check_orphaned_data(
    ctx: &StageContext<'_>,
    stored: Option<&EtcdMembershipRecord>,
    members: Option<&[EtcdMember]>,
    local: Option<&EtcdMember>,
) -> Option<Verdict> {
    let next = format!(
        "machinectl etcd leave --discard -n {} sets this machine's etcd data aside, and the machine then rejoins",
        ctx.desired.hostname
    );
    let (members, stored) = (members?, stored?);
    let Some(local) = local else {
        let why = format!(
            "this machine's etcd member {} has been removed from the cluster",
            stored.id
        );
        return Some(Verdict::needs_operator(why, next));
    };
    // Ignore whatever responds at this machine's former address.
    let is_local = |m: &EtcdMember| m.peer_urls.contains(&ctx.desired.etcd.peer_url);
    let mut others = members.iter().filter(|m| m.id != local.id || is_local(m));
    let other = others.find(|m| m.is_replaced_by_other_cluster())?;
    let why = format!(
        "the address of etcd member {} now responds for a different cluster: this machine's etcd data is from before a recovery",
        other.display_name()
    );
    Some(Verdict::needs_operator(why, next))
}

/// Plans the cluster-wide etcd tasks that any voter performs: clearing the alarms of removed
/// members, promoting other machines' learners, whose agents may be down, and moving leadership.
pub(super) fn plan_alarms_learners_and_leader(ctx: &StageContext<'_>) -> Verdict {
    let (desired, observed) = (ctx.desired, ctx.observed);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // On a control plane, the API server's stage reports this. On a machine of role `etcd`, no
        // other stage would.
        Probe::Unreadable(why) if desired.role == Role::Etcd => {
            return Verdict::waiting(format!("no etcd member is responding yet: {why}"));
        }
        // The `etcd` stage has already reported on this machine's own member.
        _ => return Verdict::Settled,
    };
    if let Some((id, alarm)) = observed.etcd.stale_alarms.first().cloned() {
        let why = "the member that raised the alarm has left etcd";
        return Verdict::from_actions(vec![Action::DisarmAlarm { id, alarm, why }]);
    }
    let is_local = |m: &EtcdMember| m.peer_urls.contains(&desired.etcd.peer_url);
    let learners = members.iter().filter(|m| m.learner && !is_local(m));
    match learners.into_iter().next() {
        None => leadership::plan_etcd_leader_transfer(ctx, members),
        Some(learner) => promote_if_caught_up(ctx, members, learner).unwrap_or_else(|| {
            Verdict::waiting(format!(
                "etcd member {} is a learner and is still catching up",
                learner.display_name()
            ))
        }),
    }
}

#[cfg(test)]
pub(super) mod tests;
