//! Starts and stops this machine's etcd member, which runs as a static pod or as a systemd unit.
//! The `etcd` stage decides when to do so.

use super::etcd_address::{begun, listed_elsewhere};
use super::look::{Look, writes};
use super::{pods, units};
use crate::action::Action;
use crate::desired::ETCD;
use crate::files::RenderedFile;
use crate::membership::{Member, restart_refused};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// The start of the status message for an etcd member whose restart with new settings is delayed.
pub(super) const NOT_RESTARTED: &str = "cannot restart etcd with its new settings yet";

/// Starts etcd with this file. For a static pod, it writes the manifest and leaves the rest to the
/// kubelet. For a systemd unit, it also starts the unit.
pub(super) fn start(look: &Look<'_>, file: &RenderedFile) -> Verdict {
    match look.desired.etcd_unit_of(file) {
        Some(unit) => units::restarted(look, &unit),
        None => Verdict::act(writes(look.observed, [file])),
    }
}

/// Starts an etcd member that already has data.
pub(super) fn go_on(look: &Look<'_>) -> Verdict {
    let told = look.desired.etcd.begun.last();
    told.map_or(Verdict::Settled, |file| start(look, file))
}

/// Whether etcd has been started on this machine: its unit is running or its static pod manifest
/// exists.
pub(super) fn runs(look: &Look<'_>, manifest: &RenderedFile) -> bool {
    if look.desired.etcd.is_unit {
        units::runs(look, ETCD)
    } else {
        let seen = look.observed.host.files.get(&manifest.path);
        matches!(seen, Some(Probe::Seen(_)))
    }
}

/// Whether etcd was started with exactly this manifest or argument file.
pub(super) fn applied(look: &Look<'_>, file: &RenderedFile) -> bool {
    let unit = look.desired.etcd_unit_of(file);
    look.observed
        .has_file(&file.path, &file.digest(), file.mode)
        && unit.is_none_or(|unit| units::started_with(look, unit.name, &unit.inputs))
}

/// Returns the file that etcd was started with, if that file is still acceptable and so no restart
/// is needed.
pub(super) fn right<'a>(
    look: &'a Look<'_>,
    manifest: &'a RenderedFile,
) -> Option<&'a RenderedFile> {
    let mut right = look.desired.etcd.begun.iter().chain([manifest]);
    right.find(|file| applied(look, file))
}

/// Whether etcd runs with outdated settings and cannot restart yet, because the other members need
/// it for quorum.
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

/// Returns the verdict for a restart that would cost etcd its quorum. The hint names an unreachable
/// member and how to remove it if it is permanently gone.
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
            format!("start etcd member {name} or, if it is permanently gone: machinectl etcd remove {name}"),
        ),
        None => Verdict::wait(reason),
    }
}

/// Whether etcd has data on this machine but is not started with the machine's current settings.
pub(super) fn is_down(look: &Look<'_>) -> bool {
    let (observed, desired) = (look.observed, look.desired);
    let mut files = desired.etcd.begun.iter().chain(&desired.etcd.start);
    let serves = files.any(|file| runs(look, file) && applied(look, file));
    observed.etcd.data == Probe::Seen(()) && desired.etcd.start.is_some() && !serves
}

/// Whether etcd has data on this machine but has not been started since the machine booted.
pub(super) fn is_off(look: &Look<'_>) -> bool {
    let file = look.desired.etcd.start.as_ref();
    let off = file.is_some_and(|file| !runs(look, file));
    off && look.observed.etcd.data == Probe::Seen(())
}

/// Returns the actions that stop etcd and keep it from starting again. The list is empty if etcd is
/// already stopped.
pub(super) fn stop(look: &Look<'_>) -> Vec<Action> {
    let mut actions = pods::removals(look, &look.desired.etcd.start);
    // A unit that is waiting for an automatic restart holds no file lock, so always stop it
    // explicitly. Its argument file is removed afterwards, and the unit cannot start without that
    // file.
    if look.desired.etcd.is_unit && (units::runs(look, ETCD) || !actions.is_empty()) {
        let unit = ETCD.to_owned();
        actions.insert(0, Action::StopUnit { unit });
    }
    actions
}

#[cfg(test)]
mod tests;
