//! This machine's member of etcd: begun once by order, joined as a learner, promoted when it has
//! caught up. Every step is decided from what is seen, so that any of them can be cut short.
//!
//! What must never happen: two clusters, a quorum lost by our own act, a member that starts on an
//! empty directory with an identity it had before.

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
            return Verdict::wait(format!("cannot read what was ordered about etcd: {why}"));
        }
    }
    let joined = match &observed.etcd.membership {
        Probe::Seen(joined) => Some(joined),
        Probe::Absent => None,
        Probe::Unreadable(why) => {
            return Verdict::wait(format!("cannot read how this machine joined etcd: {why}"));
        }
    };
    match (&observed.etcd.data, joined) {
        (Probe::Unreadable(why), _) => {
            Verdict::wait(format!("cannot tell whether etcd has data: {why}"))
        }
        // The list may be the others' word then, and says nothing of this member's vote.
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
        // An order to bootstrap may have been called off when etcd was about to begin.
        (Probe::Absent, None) if runs(look, manifest) => Verdict::act(stop(look)),
        (Probe::Absent, None) => joining(look),
    }
}

/// No data, and no place in a cluster that this machine remembers.
fn joining(look: &Look<'_>) -> Verdict {
    let (observed, desired) = (look.observed, look.desired);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        _ if desired.role == Role::Etcd => return alone(look),
        Probe::Unreadable(why) => {
            return Verdict::wait(format!("no member of etcd's cluster answers: {why}"));
        }
        // Never again by itself: what is lost may live on elsewhere.
        Probe::Absent if observed.orders.bootstrap_done => {
            return Verdict::blocked(
                "this machine was a member and its etcd data is gone; it will not start a second \
                 cluster, and no other member is known at the cluster's endpoint",
                "bring another control plane up: this machine then joins again; or restore a snapshot",
            );
        }
        Probe::Absent => {
            return etcd_apart::no_members(look);
        }
    };
    let here = |member: &&Member| member.peer_urls.contains(&desired.etcd.peer_url);
    if let Some(own) = members.iter().find(here) {
        return match own.name.as_str() {
            // Added, and nothing is remembered of it: cut short, or a disk was lost after etcd had begun
            // and before the others heard its name. Nobody can tell, so it is never begun again.
            "" => stale(members, own, "this machine does not remember it"),
            name if *name == desired.hostname => stale(members, own, "its data is gone"),
            // An address that was another machine's: nobody is taken out by a guess.
            name => Verdict::blocked(
                format!(
                    "this machine's address {} is that of member {name}",
                    desired.etcd.peer_url
                ),
                format!("if {name} is gone: machinectl etcd remove {}", own.id),
            ),
        };
    }
    // Its address is another: it may be this machine's past, or another machine's present.
    if let Some(namesake) = members.iter().find(|m| m.name == desired.hostname) {
        let (reason, next) = if namesake.answers() {
            (
                "is a member and answers",
                "give this machine another hostname".to_owned(),
            )
        } else {
            (
                "is a member and does not answer",
                format!(
                    "if that was this machine: machinectl etcd remove {}",
                    namesake.id
                ),
            )
        };
        let at = namesake.peer_urls.join(", ");
        let reason = format!("a machine of the name {} at {at} {reason}", namesake.name);
        return Verdict::blocked(reason, next);
    }
    if let Some(learner) = members.iter().find(|m| m.learner) {
        return Verdict::wait(format!(
            "waits until {} has its vote: members join one after the other",
            learner.shown()
        ));
    }
    match addition_refused(members) {
        Some(why) => Verdict::blocked(
            format!("joins when more members answer: {why}"),
            "bring them up, or take those that are gone out: machinectl etcd remove NAME",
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

/// A member that was this machine before it lost its data: it can never start again.
fn stale(members: &[Member], own: &Member, why: &str) -> Verdict {
    if own.answers() {
        return Verdict::blocked(
            "etcd answers here though its data directory is empty",
            "reboot this machine",
        );
    }
    match removal_refused(members, own.id) {
        Some(why) => Verdict::blocked(
            format!("this machine's former member cannot be removed: {why}"),
            "bring another member up, or restore a snapshot",
        ),
        None => Verdict::act(vec![Action::RemoveMember {
            id: own.id,
            name: own.shown().to_owned(),
            why: why.to_owned(),
        }]),
    }
}

/// Added and remembered; etcd has not begun yet.
fn starting(look: &Look<'_>, joined: &Membership, manifest: &RenderedFile) -> Verdict {
    let observed = look.observed;
    match &observed.etcd.members {
        Probe::Seen(members) => match find(members, joined.id) {
            // Taken out meanwhile. What is remembered is replaced by what comes next.
            None => joining(look),
            // It had begun: the data that went with its identity is gone.
            Some(own) if !own.name.is_empty() => stale(members, own, "its data is gone"),
            // Cut short, or its disk was lost after etcd had begun and before the others heard its name.
            Some(own) if joined.boot.as_ref() != Some(&observed.host.boot) => {
                stale(members, own, "it was added in another boot")
            }
            // Added where it is no more; etcd would not begin as that one.
            Some(own) if !own.peer_urls.contains(&look.desired.etcd.peer_url) => {
                stale(members, own, "this machine has another address by now")
            }
            Some(own) if !joined.fits(members) => {
                let name = &look.desired.hostname;
                let membership =
                    Membership::of(members, own.id, name, false).added_in(&observed.host.boot);
                Verdict::act(vec![Action::KeepMembership { membership }])
            }
            Some(_) => match start(look, manifest) {
                Verdict::Settled => Verdict::wait("etcd starts as a learner"),
                other => other,
            },
        },
        Probe::Absent => Verdict::wait("no member of etcd's cluster is known any more"),
        Probe::Unreadable(why) => {
            Verdict::wait(format!("no member of etcd's cluster answers: {why}"))
        }
    }
}

/// A member that has begun: a learner until it was seen with a vote.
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
        // The first: it has its vote from the beginning. What is remembered is who it is.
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
        // A machine whose address is away for a moment has not changed its mind.
        if lacks_address(&desired.etcd.peer_url) {
            return Verdict::wait("this machine has no address yet: etcd goes on with its last");
        }
        if members.is_none() && maintenance_lock::quorum_just_lost(look) {
            return Verdict::wait(format!(
                "{NOT_RESTARTED}: {}",
                crate::maintenance_lock::FALTER
            ));
        }
        // What is changed restarts it: not while the others could not do without. That may be long, and
        // who it is has to be remembered all the same. One that they do not find any more is only
        // found again by a restart, and who waited for them would wait for ever.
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
            .unwrap_or_else(|| Verdict::wait("etcd catches up with the other members")),
        (Some(_), None, _) | (Some(_), Some(_), None) => match &observed.etcd.members {
            Probe::Unreadable(why) => {
                Verdict::wait(format!("no member of etcd's cluster answers: {why}"))
            }
            _ => Verdict::wait("no other member of etcd's cluster is known"),
        },
    }
}

/// What restarts a member that runs, or is followed by that: in this machine's turn. One that the others
/// do not find any more, or that does not answer, takes nothing from them: whoever has the turn may be
/// waiting for it. That they can do without it was seen before.
fn under_lock(look: &Look<'_>, own: Option<&Member>, actions: Vec<Action>) -> Verdict {
    match maintenance_lock::before(look, Purpose::RestartEtcd, None, NOT_RESTARTED) {
        Ok(first) => Verdict::act([first, actions].concat()),
        Err(_) if own.is_some_and(|own| listed_elsewhere(look, own)) => Verdict::act(actions),
        // Another has it, which is what a person could do something about.
        Err(Verdict::Blocked {
            next_step: Some(_), ..
        }) if own.is_some_and(|own| !own.answers()) => Verdict::act(actions),
        Err(other) => other,
    }
}

/// The member that this machine's is though it remembers another: that was taken out before it began, and one
/// was added in its place by a request whose outcome was lost. Under this machine's name and at its address
/// nobody else has begun.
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

/// Why this machine's data is of no cluster any more; none where it is. Either the members' list, by
/// a quorum's word, has it no more, or somebody else is at the address of one that it has: a cluster
/// that was recovered elsewhere.
fn left_behind(
    look: &Look<'_>,
    joined: Option<&Membership>,
    members: Option<&[Member]>,
    own: Option<&Member>,
) -> Option<Verdict> {
    let next = format!(
        "machinectl etcd leave --discard -n {}: its data is set aside and it joins anew",
        look.desired.hostname
    );
    let (members, joined) = (members?, joined?);
    let Some(own) = own else {
        let why = format!(
            "the cluster does not have this machine's member {} any more",
            joined.id
        );
        return Some(Verdict::blocked(why, next));
    };
    // Who is where this machine was before says nothing.
    let here = |m: &Member| m.peer_urls.contains(&look.desired.etcd.peer_url);
    let mut others = members.iter().filter(|m| m.id != own.id || here(m));
    let other = others.find(|m| m.is_superseded())?;
    let why = format!(
        "at the address of member {} is one of another cluster: this machine's data is of before a \
         recovery",
        other.shown()
    );
    Some(Verdict::blocked(why, next))
}

/// What any voter sees to: alarms that nobody else will take back, learners of other machines, whose own
/// agents may be away, and who leads.
pub(super) fn others(look: &Look<'_>) -> Verdict {
    let (desired, observed) = (look.desired, look.observed);
    let members = match &observed.etcd.members {
        Probe::Seen(members) => members,
        // A control plane's API server says so too, once it is there; elsewhere nothing else would.
        Probe::Unreadable(why) if desired.role == Role::Etcd => {
            return Verdict::wait(format!("no member of etcd answers yet: {why}"));
        }
        // Of this machine's own member the stage before has judged.
        _ => return Verdict::Settled,
    };
    if let Some((id, alarm)) = observed.etcd.alarms_left.first().cloned() {
        let why = "it is no member any more";
        return Verdict::act(vec![Action::DisarmAlarm { id, alarm, why }]);
    }
    let here = |m: &Member| m.peer_urls.contains(&desired.etcd.peer_url);
    let learners = members.iter().filter(|m| m.learner && !here(m));
    match learners.into_iter().next() {
        None => leadership::plan(look, members),
        Some(learner) => promotion(members, learner).unwrap_or_else(|| {
            Verdict::wait(format!(
                "{} is a learner of etcd: it catches up",
                learner.shown()
            ))
        }),
    }
}

#[cfg(test)]
pub(super) mod tests;
