//! The `etcd` and `members` stages. This machine's etcd member either bootstraps the cluster once
//! on request, or joins as a learner and is promoted when it has caught up. Every step is derived
//! from observations, so any step may be interrupted.
//!
//! Three things must never happen: a second cluster, a quorum lost through the agent's own action,
//! or a member that starts on an empty directory with an identity that it used before.

use machine_config::Role;

use super::etcd_address::{begun, cloned, lacks_address, listed_elsewhere, moved, there};
use super::etcd_apart::{alone, external_etcd};
use super::etcd_bootstrap::bootstrap;
use super::etcd_members::{find, promotion};
use super::etcd_restart::after_api_server;
use super::etcd_start::{NOT_RESTARTED, go_on, not_restarted, right, runs, start, stop};
use super::look::Look;
use super::{etcd_apart, etcd_order, leadership, maintenance_lock};
use crate::action::Action;
use crate::files::RenderedFile;
use crate::maintenance_lock::Purpose;
use crate::membership::{Member, Membership, addition_refused, removal_refused, restart_refused};
use crate::observed::Probe;
use crate::verdict::Verdict;

const RESET: &str = "this machine is being reset";

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let Some(manifest) = &look.desired.etcd.start else {
        return external_etcd(look);
    };
    let observed = look.observed;
    match &observed.orders.etcd {
        Probe::Seen(order) => {
            if let Some(verdict) = etcd_order::plan(look, order) {
                return verdict;
            }
        }
        Probe::Absent => {}
        Probe::Unreadable(why) => {
            return Verdict::wait(format!("cannot read the pending etcd operation: {why}"));
        }
    }
    let joined = match &observed.etcd.membership {
        Probe::Seen(joined) => Some(joined),
        Probe::Absent => None,
        Probe::Unreadable(why) => {
            return Verdict::wait(format!("cannot read this machine's stored etcd membership: {why}"));
        }
    };
    match (&observed.etcd.data, joined) {
        (Probe::Unreadable(why), _) => {
            Verdict::wait(format!("cannot check whether this machine has etcd data: {why}"))
        }
        // During a reset the member list may come from other members, and says nothing about
        // whether this member votes.
        (Probe::Seen(()), None)
            if observed.orders.leaves() && observed.etcd.members.seen().is_some() =>
        {
            Verdict::wait(RESET)
        }
        (Probe::Seen(()), joined) => {
            after_api_server(look, manifest, member(look, joined, manifest))
        }
        (Probe::Absent, _) if observed.orders.leaves() => Verdict::wait(RESET),
        (Probe::Absent, Some(joined)) => starting(look, joined, manifest),
        (Probe::Absent, None) if observed.orders.bootstrap_ordered => bootstrap(look, manifest),
        // A bootstrap may have been cancelled just as etcd was about to start.
        (Probe::Absent, None) if runs(look, manifest) => Verdict::act(stop(look)),
        (Probe::Absent, None) => joining(look),
    }
}

/// Plans for a machine that has neither etcd data nor a stored membership.
fn joining(look: &Look<'_>) -> Verdict {
    let (observed, desired) = (look.observed, look.desired);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        _ if desired.role == Role::Etcd => return alone(look),
        Probe::Unreadable(why) => {
            return Verdict::wait(format!("no etcd member is responding: {why}"));
        }
        // Never bootstrap again automatically, because the original cluster may still exist on
        // other machines.
        Probe::Absent if observed.orders.bootstrap_done => {
            return Verdict::blocked(
                "this machine was an etcd member but has lost its etcd data, and no other member \
                 was found at the cluster endpoint; it will not bootstrap a second cluster",
                "start another control plane so that this machine can rejoin etcd, or restore an etcd snapshot",
            );
        }
        Probe::Absent => {
            return etcd_apart::no_members(look);
        }
    };
    let here = |member: &&Member| member.peer_urls.contains(&desired.etcd.peer_url);
    if let Some(own) = members.iter().find(here) {
        return match own.name.as_str() {
            // The member was added, but this machine has no record of it. Either the join was
            // interrupted, or the disk was lost after etcd started and before the others learned
            // its name. The two cases look the same, so the member is never started again.
            "" => stale(members, own, "this machine has no record of adding the etcd member"),
            name if *name == desired.hostname => stale(members, own, "the etcd member's data is missing"),
            // The address belonged to another machine. Never remove a member on a guess.
            name => Verdict::blocked(
                format!(
                    "this machine's etcd peer address {} is already used by etcd member {name}",
                    desired.etcd.peer_url
                ),
                format!("if machine {name} is permanently gone: machinectl etcd remove {}", own.id),
            ),
        };
    }
    // A member has this host name but another address. It may be this machine's old member, or a
    // different machine.
    if let Some(namesake) = members.iter().find(|m| m.name == desired.hostname) {
        let (reason, next) = if namesake.answers() {
            (
                "is already an etcd member and is responding",
                "give this machine a different hostname".to_owned(),
            )
        } else {
            (
                "is already an etcd member but is not responding",
                format!(
                    "if that etcd member was this machine: machinectl etcd remove {}",
                    namesake.id
                ),
            )
        };
        let at = namesake.peer_urls.join(", ");
        let reason = format!("a machine with the same name, {} at {at}, {reason}", namesake.name);
        return Verdict::blocked(reason, next);
    }
    if let Some(learner) = members.iter().find(|m| m.learner) {
        return Verdict::wait(format!(
            "waiting for etcd learner {} to be promoted, because members join one at a time",
            learner.shown()
        ));
    }
    match addition_refused(members) {
        Some(why) => Verdict::blocked(
            format!("cannot join etcd until more members respond: {why}"),
            "start the unreachable etcd members, or remove those that are permanently gone: machinectl etcd remove NAME",
        ),
        None => join(look),
    }
}

fn join(look: &Look<'_>) -> Verdict {
    Verdict::act(vec![Action::JoinEtcd {
        name: look.desired.hostname.clone(),
        peer_url: look.desired.etcd.peer_url.clone(),
    }])
}

/// Removes the etcd member that this machine had before it lost its data. That member can never
/// start again.
fn stale(members: &[Member], own: &Member, why: &str) -> Verdict {
    if own.answers() {
        return Verdict::blocked(
            "etcd is responding on this machine although its data directory is empty",
            "reboot this machine",
        );
    }
    match removal_refused(members, own.id) {
        Some(why) => Verdict::blocked(
            format!("cannot remove this machine's former etcd member: {why}"),
            "start another etcd member, or restore an etcd snapshot",
        ),
        None => Verdict::act(vec![Action::RemoveMember {
            id: own.id,
            name: own.shown().to_owned(),
            why: why.to_owned(),
        }]),
    }
}

/// Plans for a member that was added to the cluster and stored in the ledger, but whose etcd has
/// not started yet.
fn starting(look: &Look<'_>, joined: &Membership, manifest: &RenderedFile) -> Verdict {
    let observed = look.observed;
    match &observed.etcd.members {
        Probe::Seen(members) => match find(members, joined.id) {
            // The member has been removed. Joining again replaces the stored membership.
            None => joining(look),
            // The member had already started, and the data for its identity is lost.
            Some(own) if !own.name.is_empty() => stale(members, own, "the etcd member's data is missing"),
            // Either the join was interrupted, or the disk was lost after etcd started and before
            // the others learned its name.
            Some(own) if joined.boot.as_ref() != Some(&observed.host.boot) => {
                stale(members, own, "the etcd member was added in an earlier boot and has no data")
            }
            // The member was added with an address that this machine no longer has, so etcd would
            // refuse to start.
            Some(own) if !own.peer_urls.contains(&look.desired.etcd.peer_url) => {
                stale(members, own, "this machine's address has changed since the etcd member was added")
            }
            Some(own) if !joined.fits(members) => {
                let name = &look.desired.hostname;
                let membership =
                    Membership::of(members, own.id, name, false).added_in(&observed.host.boot);
                Verdict::act(vec![Action::KeepMembership { membership }])
            }
            Some(_) => match start(look, manifest) {
                Verdict::Settled => Verdict::wait("etcd is starting as a learner"),
                other => other,
            },
        },
        Probe::Absent => Verdict::wait("cannot find any etcd member any more"),
        Probe::Unreadable(why) => {
            Verdict::wait(format!("no etcd member is responding: {why}"))
        }
    }
}

/// Plans for a member that has data. The member counts as a learner until it is observed as a
/// voter.
fn member(look: &Look<'_>, joined: Option<&Membership>, manifest: &RenderedFile) -> Verdict {
    let (observed, desired) = (look.observed, look.desired);
    let members = observed.etcd.members.seen();
    let own = members.and_then(|all| begun(look, all).or_else(|| added_again(look, joined?, all)));
    if let Some(left_behind) = left_behind(look, joined, members.map(Vec::as_slice), own) {
        return left_behind;
    }
    let stopped = own.filter(|_| !runs(look, manifest));
    if let Some(copy) = stopped.and_then(|own| cloned(look, own)) {
        return copy;
    }
    let keep = |membership| Verdict::act(vec![Action::KeepMembership { membership }]);
    let voter = match (joined, members, own) {
        // The bootstrap member is a voter from the start. Store its identity.
        (None, Some(members), Some(own)) => {
            Some(Membership::of(members, own.id, &desired.hostname, true))
        }
        (Some(joined), Some(members), Some(own)) if joined.id != own.id => Some(Membership::of(
            members,
            own.id,
            &desired.hostname,
            !own.learner,
        )),
        (Some(joined), Some(_), Some(own)) if !joined.voter && !own.learner => Some(Membership {
            voter: true,
            boot: None,
            ..joined.clone()
        }),
        _ => None,
    };
    let with = right(look, manifest);
    let restarts = with.is_none() && runs(look, manifest);
    let moves = members
        .zip(own)
        .and_then(|(all, own)| moved(look, all, own));
    if let Some(Verdict::Act { actions }) = &moves
        && restarts
        && own.is_some_and(|own| there(look, own))
    {
        return Verdict::act(actions.clone());
    }
    if restarts {
        // A brief loss of the machine's address is not a reason to reconfigure etcd.
        if lacks_address(&desired.etcd.peer_url) {
            return Verdict::wait("this machine has no IP address yet, so etcd keeps its previous address");
        }
        if members.is_none() && maintenance_lock::quorum_just_lost(look) {
            return Verdict::wait(format!(
                "{NOT_RESTARTED}: {}",
                crate::maintenance_lock::FALTER
            ));
        }
        // New settings restart etcd, which must wait until the other members keep quorum without
        // it. That may take long, so the membership is stored in the meantime. A member that the
        // others cannot reach restarts at once: only a restart makes it reachable, so waiting would
        // never end.
        let refused = members
            .zip(own)
            .and_then(|(all, own)| restart_refused(all, own.id));
        if refused.is_some() && own.is_some_and(|own| listed_elsewhere(look, own)) {
            return go_on(look);
        }
        if let Some(why) = refused {
            let waits = || not_restarted(members.into_iter().flatten(), own, &why);
            return voter.map_or_else(waits, keep);
        }
    }
    let Some(file) = with else {
        let verdict = match (moves.unwrap_or_else(|| go_on(look)), restarts) {
            (Verdict::Act { actions }, true) => under_lock(look, own, actions),
            (other, _) => other,
        };
        return match (verdict, voter) {
            (Verdict::Blocked { .. }, Some(membership)) => keep(membership),
            (verdict, _) => verdict,
        };
    };
    if let Some(moves) = moves {
        return moves;
    }
    if let Some(membership) = voter {
        return keep(membership);
    }
    match start(look, file) {
        Verdict::Settled => {}
        other => return other,
    }
    match (joined, members, own) {
        (Some(joined), ..) if joined.voter => Verdict::Settled,
        (None, ..) => Verdict::Settled,
        (Some(_), Some(members), Some(own)) => promotion(members, own)
            .unwrap_or_else(|| Verdict::wait("this machine's etcd learner is catching up with the other members")),
        (Some(_), None, _) | (Some(_), Some(_), None) => match &observed.etcd.members {
            Probe::Unreadable(why) => {
                Verdict::wait(format!("no etcd member is responding: {why}"))
            }
            _ => Verdict::wait("cannot find any other etcd member"),
        },
    }
}

/// Runs actions that restart a running etcd member under the maintenance lock. A member that is
/// unreachable or not responding restarts without the lock: its restart costs the others nothing,
/// and the lock's holder may be waiting for it. The caller has already checked quorum.
fn under_lock(look: &Look<'_>, own: Option<&Member>, actions: Vec<Action>) -> Verdict {
    match maintenance_lock::before(look, Purpose::RestartEtcd, None, NOT_RESTARTED) {
        Ok(first) => Verdict::act([first, actions].concat()),
        Err(_) if own.is_some_and(|own| listed_elsewhere(look, own)) => Verdict::act(actions),
        // A verdict with a next step means that another machine holds the lock.
        Err(Verdict::Blocked {
            next_step: Some(_), ..
        }) if own.is_some_and(|own| !own.answers()) => Verdict::act(actions),
        Err(other) => other,
    }
}

/// Finds this machine's member if the stored member ID is out of date. That happens when the stored
/// member was removed before it started, and the response to adding its replacement was lost. No
/// other machine can have started with this machine's name and address.
fn added_again<'a>(
    look: &Look<'_>,
    joined: &Membership,
    members: &'a [Member],
) -> Option<&'a Member> {
    let desired = look.desired;
    let ours =
        |m: &&Member| m.peer_urls.contains(&desired.etcd.peer_url) && m.name == desired.hostname;
    let lost = !joined.voter && find(members, joined.id).is_none();
    members.iter().find(ours).filter(|_| lost)
}

/// Returns a blocking verdict if this machine's etcd data no longer belongs to any cluster. Either
/// a quorum has removed its member, or a member's address now responds for another cluster, because
/// etcd was recovered elsewhere.
fn left_behind(
    look: &Look<'_>,
    joined: Option<&Membership>,
    members: Option<&[Member]>,
    own: Option<&Member>,
) -> Option<Verdict> {
    let next = format!(
        "machinectl etcd leave --discard -n {} sets this machine's etcd data aside, and the machine then rejoins",
        look.desired.hostname
    );
    let (members, joined) = (members?, joined?);
    let Some(own) = own else {
        let why = format!(
            "this machine's etcd member {} has been removed from the cluster",
            joined.id
        );
        return Some(Verdict::blocked(why, next));
    };
    // Ignore whatever responds at this machine's former address.
    let here = |m: &Member| m.peer_urls.contains(&look.desired.etcd.peer_url);
    let mut others = members.iter().filter(|m| m.id != own.id || here(m));
    let other = others.find(|m| m.is_superseded())?;
    let why = format!(
        "the address of etcd member {} now responds for a different cluster: this machine's etcd data is from before a recovery",
        other.shown()
    );
    Some(Verdict::blocked(why, next))
}

/// Plans the cluster-wide etcd tasks that any voter performs: clearing the alarms of removed
/// members, promoting other machines' learners, whose agents may be down, and moving leadership.
pub(super) fn others(look: &Look<'_>) -> Verdict {
    let (desired, observed) = (look.desired, look.observed);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // On a control plane, the API server's stage reports this. On a machine of role `etcd`, no
        // other stage would.
        Probe::Unreadable(why) if desired.role == Role::Etcd => {
            return Verdict::wait(format!("no etcd member is responding yet: {why}"));
        }
        // The `etcd` stage has already reported on this machine's own member.
        _ => return Verdict::Settled,
    };
    if let Some((id, alarm)) = observed.etcd.alarms_left.first().cloned() {
        let why = "the member that raised the alarm has left etcd";
        return Verdict::act(vec![Action::DisarmAlarm { id, alarm, why }]);
    }
    let here = |m: &Member| m.peer_urls.contains(&desired.etcd.peer_url);
    let learners = members.iter().filter(|m| m.learner && !here(m));
    match learners.into_iter().next() {
        None => leadership::plan(look, members),
        Some(learner) => promotion(members, learner).unwrap_or_else(|| {
            Verdict::wait(format!(
                "etcd member {} is a learner and is still catching up",
                learner.shown()
            ))
        }),
    }
}

#[cfg(test)]
pub(super) mod tests;
