//! As what this machine's member of etcd runs: a static pod, or a unit. When it may is the stage's to say.

use super::etcd_address::{begun, listed_elsewhere};
use super::look::{Look, writes};
use super::{pods, units};
use crate::action::Action;
use crate::desired::ETCD;
use crate::files::RenderedFile;
use crate::membership::{Member, restart_refused};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// What a member that is to take new arguments, and does not yet, is said to do.
pub(super) const NOT_RESTARTED: &str = "etcd is not restarted with what is new";

/// As a pod it runs once its manifest is there, which is kubelet's to see to; as a unit it is seen to here.
pub(super) fn start(look: &Look<'_>, file: &RenderedFile) -> Verdict {
    match look.desired.etcd_unit_of(file) {
        Some(unit) => units::restarted(look, &unit),
        None => Verdict::act(writes(look.observed, [file])),
    }
}

/// Starts a member that has begun.
pub(super) fn go_on(look: &Look<'_>) -> Verdict {
    let told = look.desired.etcd.begun.last();
    told.map_or(Verdict::Settled, |file| start(look, file))
}

/// Whether something here starts this machine's member, or has.
pub(super) fn runs(look: &Look<'_>, manifest: &RenderedFile) -> bool {
    if look.desired.etcd.is_unit {
        units::runs(look, ETCD)
    } else {
        let seen = look.observed.host.files.get(&manifest.path);
        matches!(seen, Some(Probe::Seen(_)))
    }
}

/// Whether this is what it was started with.
pub(super) fn applied(look: &Look<'_>, file: &RenderedFile) -> bool {
    let unit = look.desired.etcd_unit_of(file);
    look.observed
        .has_file(&file.path, &file.digest(), file.mode)
        && unit.is_none_or(|unit| units::started_with(look, unit.name, &unit.inputs))
}

/// With what it was started, if that is as right as what is written now.
pub(super) fn right<'a>(
    look: &'a Look<'_>,
    manifest: &'a RenderedFile,
) -> Option<&'a RenderedFile> {
    let mut right = look.desired.etcd.begun.iter().chain([manifest]);
    right.find(|file| applied(look, file))
}

/// Whether this machine's member runs as it was told before, and the others cannot do without it for now.
pub(super) fn waits_to_restart(look: &Look<'_>) -> bool {
    let Some(manifest) = &look.desired.etcd.start else {
        return false;
    };
    let restarts = runs(look, manifest) && right(look, manifest).is_none();
    let members = look.observed.etcd.members.seen();
    let own = members.and_then(|all| Some((all, begun(look, all)?)));
    restarts
        && own.is_some_and(|(all, own)| {
            restart_refused(all, own.id).is_some() && !listed_elsewhere(look, own)
        })
}

/// What to say where the others cannot do without this member: who is missed, and the way out if it is for good.
pub(super) fn not_restarted<'a>(
    mut members: impl Iterator<Item = &'a Member>,
    own: Option<&Member>,
    why: &str,
) -> Verdict {
    let reason = format!("{NOT_RESTARTED}: {why}");
    let silent =
        members.find(|m| !m.learner && !m.answers() && Some(m.id) != own.map(|own| own.id));
    match silent.map(Member::shown) {
        Some(name) => Verdict::blocked(
            reason,
            format!("bring {name} up; if it is gone for good: machinectl etcd remove {name}"),
        ),
        None => Verdict::wait(reason),
    }
}

/// Whether it has data, and nothing that starts it as this machine is now.
pub(super) fn is_down(look: &Look<'_>) -> bool {
    let (observed, desired) = (look.observed, look.desired);
    let mut files = desired.etcd.begun.iter().chain(&desired.etcd.start);
    let serves = files.any(|file| runs(look, file) && applied(look, file));
    observed.etcd.data == Probe::Seen(()) && desired.etcd.start.is_some() && !serves
}

/// Whether it has data, and nothing has started it since the machine did.
pub(super) fn is_off(look: &Look<'_>) -> bool {
    let file = look.desired.etcd.start.as_ref();
    let off = file.is_some_and(|file| !runs(look, file));
    off && look.observed.etcd.data == Probe::Seen(())
}

/// What has to be done until nothing starts it; nothing where that is so.
pub(super) fn stop(look: &Look<'_>) -> Vec<Action> {
    let mut actions = pods::removals(look, &look.desired.etcd.start);
    // One that waits to be started again has nothing locked: that it was told to stop is what counts. Its
    // arguments go after that, and without them nobody starts it.
    if look.desired.etcd.is_unit && (units::runs(look, ETCD) || !actions.is_empty()) {
        let unit = ETCD.to_owned();
        actions.insert(0, Action::StopUnit { unit });
    }
    actions
}

#[cfg(test)]
mod tests;
