//! Starts and stops this machine's etcd member, which runs as a static pod or as a systemd unit.
//! The `etcd` stage decides when to do so.

use super::context::{StageContext, plan_changed_file_writes};
use super::etcd_address::{find_local_member_by_id_or_name, is_listed_at_wrong_address};
use super::{pods, units};
use crate::etcd::membership::{EtcdMember, reason_not_to_restart_member};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::ETCD_UNIT;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

/// The start of the status message for an etcd member whose restart with new settings is delayed.
pub(super) const RESTART_DELAYED_PREFIX: &str = "cannot restart etcd with its new settings yet";

/// Starts etcd with this file. For a static pod, it writes the manifest and leaves the rest to the
/// kubelet. For a systemd unit, it also starts the unit.
pub(super) fn plan_etcd_start(ctx: &StageContext<'_>, file: &RenderedFile) -> Verdict {
    match ctx.desired.etcd_unit_with_args(file) {
        Some(unit) => units::restart_on_change(ctx, &unit),
        None => Verdict::from_actions(plan_changed_file_writes(ctx.observed, [file])),
    }
}

/// Starts an etcd member that already has data.
pub(super) fn plan_start_with_existing_data(ctx: &StageContext<'_>) -> Verdict {
    let latest = ctx.desired.etcd.begun.last();
    latest.map_or(Verdict::Settled, |file| plan_etcd_start(ctx, file))
}

/// Whether etcd has been started on this machine: its unit is running or its static pod manifest
/// exists.
pub(super) fn is_etcd_started(ctx: &StageContext<'_>, manifest: &RenderedFile) -> bool {
    if ctx.desired.etcd.is_unit {
        units::may_be_running(ctx, ETCD_UNIT)
    } else {
        let seen = ctx.observed.host.files.get(&manifest.path);
        matches!(seen, Some(Probe::Seen(_)))
    }
}

/// Whether etcd was started with exactly this manifest or argument file.
pub(super) fn was_etcd_started_with_file(ctx: &StageContext<'_>, file: &RenderedFile) -> bool {
    let unit = ctx.desired.etcd_unit_with_args(file);
    ctx.observed
        .has_file_with_digest_and_mode(&file.path, &file.digest(), file.mode)
        && unit.is_none_or(|unit| units::was_started_with_inputs(ctx, unit.name, &unit.inputs))
}

/// Returns the file that etcd was started with, if that file is still acceptable and so no restart
/// is needed.
pub(super) fn running_etcd_config_if_up_to_date<'a>(
    ctx: &'a StageContext<'_>,
    manifest: &'a RenderedFile,
) -> Option<&'a RenderedFile> {
    let mut candidates = ctx.desired.etcd.begun.iter().chain([manifest]);
    candidates.find(|file| was_etcd_started_with_file(ctx, file))
}

/// Whether etcd runs with outdated settings and cannot restart yet, because the other members need
/// it for quorum.
pub(super) fn is_restart_blocked_by_quorum(ctx: &StageContext<'_>) -> bool {
    let Some(manifest) = &ctx.desired.etcd.start else {
        return false;
    };
    let restarts = is_etcd_started(ctx, manifest)
        && running_etcd_config_if_up_to_date(ctx, manifest).is_none();
    let members = ctx.observed.etcd.members.seen();
    let local = members.and_then(|all| Some((all, find_local_member_by_id_or_name(ctx, all)?)));
    restarts
        && local.is_some_and(|(all, local)| {
            reason_not_to_restart_member(all, local.id).is_some()
                && !is_listed_at_wrong_address(ctx, local)
        })
}

/// Returns the verdict for a restart that would cost etcd its quorum. The hint names an unreachable
/// member and how to remove it if it is permanently gone.
pub(super) fn restart_blocked_verdict<'a>(
    mut members: impl Iterator<Item = &'a EtcdMember>,
    local: Option<&EtcdMember>,
    why: &str,
) -> Verdict {
    let reason = format!("{RESTART_DELAYED_PREFIX}: {why}");
    let unreachable = members
        .find(|m| !m.learner && !m.is_responding() && Some(m.id) != local.map(|local| local.id));
    match unreachable.map(EtcdMember::display_name) {
        Some(name) => Verdict::needs_operator(
            reason,
            format!(
                "start etcd member {name} or, if it is permanently gone: machinectl etcd remove-member {name}"
            ),
        ),
        None => Verdict::waiting(reason),
    }
}

/// Whether etcd has data on this machine but is not started with the machine's current settings.
pub(super) fn needs_start_or_restart(ctx: &StageContext<'_>) -> bool {
    let (observed, desired) = (ctx.observed, ctx.desired);
    let mut files = desired.etcd.begun.iter().chain(&desired.etcd.start);
    let is_current =
        files.any(|file| is_etcd_started(ctx, file) && was_etcd_started_with_file(ctx, file));
    observed.etcd.data == Probe::Seen(()) && desired.etcd.start.is_some() && !is_current
}

/// Whether etcd has data on this machine but has not been started since the machine booted.
pub(super) fn is_stopped_with_data(ctx: &StageContext<'_>) -> bool {
    let file = ctx.desired.etcd.start.as_ref();
    let off = file.is_some_and(|file| !is_etcd_started(ctx, file));
    off && ctx.observed.etcd.data == Probe::Seen(())
}

/// Returns the actions that stop etcd and keep it from starting again. The list is empty if etcd is
/// already stopped.
pub(super) fn plan_etcd_stop(ctx: &StageContext<'_>) -> Vec<Action> {
    let mut actions = pods::plan_manifest_removals(ctx, &ctx.desired.etcd.start);
    // A unit that is waiting for an automatic restart holds no file lock, so always stop it
    // explicitly. Its argument file is removed afterwards, and the unit cannot start without that
    // file.
    if ctx.desired.etcd.is_unit && (units::may_be_running(ctx, ETCD_UNIT) || !actions.is_empty()) {
        let unit = ETCD_UNIT.to_owned();
        actions.insert(0, Action::StopUnit { unit });
    }
    actions
}

#[cfg(test)]
mod tests;
