//! Plans the systemd units that the agent supervises. A unit is restarted only when its input files
//! have changed.

use super::context::{StageContext, plan_changed_file_writes, plan_stale_file_removals};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredUnit;
use crate::reconcile::verdict::Verdict;

pub(super) fn plan_container_runtime_unit(ctx: &StageContext<'_>) -> Verdict {
    let unit = ctx.desired.runtime.as_ref();
    unit.map_or(Verdict::Settled, |unit| {
        plan_unit_files_and_start(ctx, unit, &unit.inputs)
    })
}

/// Keeps a unit running, and restarts it when its inputs change.
pub(super) fn restart_on_change(ctx: &StageContext<'_>, unit: &DesiredUnit) -> Verdict {
    plan_unit_files_and_start(ctx, unit, &unit.inputs)
}

/// Whether the unit is starting, running or still stopping (`deactivating`). Also returns `true` if
/// the unit's state cannot be read.
pub(super) fn may_be_running(ctx: &StageContext<'_>, name: &str) -> bool {
    match ctx.observed.host.units.get(name) {
        Some(Probe::Seen(state)) => matches!(
            state.active_state.as_str(),
            "active" | "activating" | "deactivating" | "reloading" | "refreshing"
        ),
        Some(Probe::Unreadable(_)) => true,
        Some(Probe::Absent) | None => false,
    }
}

/// Keeps a unit running, and reloads it instead of restarting it when its inputs change.
pub(super) fn reload_on_change(ctx: &StageContext<'_>, unit: &DesiredUnit) -> Verdict {
    let state = ctx.observed.host.units.get(unit.name).and_then(Probe::seen);
    let is_active =
        state.is_some_and(|state| state.active_state == "active" && state.inputs.is_some());
    let restart = plan_unit_files_and_start(ctx, unit, &unit.inputs);
    let Verdict::Act { actions } = restart else {
        return restart;
    };
    let as_reload = |action| match action {
        Action::RestartUnit { unit, inputs } if is_active => Action::ReloadUnit { unit, inputs },
        other => other,
    };
    Verdict::from_actions(actions.into_iter().map(as_reload).collect())
}

/// Whether the unit was started with its current inputs in this boot. A unit that has no files and
/// was never started also counts as up to date.
pub(super) fn is_unit_up_to_date(ctx: &StageContext<'_>, unit: &DesiredUnit) -> bool {
    let state = ctx.observed.host.units.get(unit.name).and_then(Probe::seen);
    let never_started = state.is_none_or(|state| state.inputs.is_none());
    (unit.files.is_empty() && never_started)
        || was_started_with_inputs(ctx, unit.name, &unit.inputs)
}

pub(super) fn was_started_with_inputs(ctx: &StageContext<'_>, name: &str, inputs: &str) -> bool {
    let state = ctx.observed.host.units.get(name).and_then(Probe::seen);
    state.and_then(|u| u.inputs.as_deref()) == Some(inputs)
}

/// Returns the message for a unit whose state cannot be read from systemd.
pub(super) fn unit_state_error_message(unit: &DesiredUnit, why: &str) -> String {
    format!("cannot get the state of {} from systemd: {why}", unit.name)
}

/// Plans the actions that write a unit's files and keep it running with these inputs.
pub(super) fn plan_unit_files_and_start(
    ctx: &StageContext<'_>,
    unit: &DesiredUnit,
    inputs: &str,
) -> Verdict {
    let state = match ctx.observed.host.units.get(unit.name) {
        Some(Probe::Seen(state)) => state,
        Some(Probe::Unreadable(why)) => {
            return Verdict::waiting(unit_state_error_message(unit, why));
        }
        Some(Probe::Absent) | None => {
            return Verdict::needs_operator(
                format!("systemd unit {} does not exist", unit.name),
                "the OS image is missing this systemd unit: boot a complete image",
            );
        }
    };
    let mut actions = plan_stale_file_removals(ctx, unit.place);
    actions.extend(plan_changed_file_writes(ctx.observed, &unit.files));
    let up_to_date = was_started_with_inputs(ctx, unit.name, inputs);
    let (name, inputs) = (unit.name.to_owned(), inputs.to_owned());
    if !up_to_date || !actions.is_empty() {
        actions.push(Action::RestartUnit { unit: name, inputs });
        return Verdict::from_actions(actions);
    }
    match (state.active_state.as_str(), state.sub_state.as_str()) {
        ("active", _) => Verdict::Settled,
        // systemd is already starting, stopping or reloading the unit. Starting it here would only
        // shorten the restart delay.
        ("activating" | "deactivating" | "reloading", sub) => Verdict::waiting(format!(
            "systemd unit {} is in state {sub}{}",
            unit.name,
            match state.restarts {
                0 => String::new(),
                n => format!(" after {n} restarts, last result {}", state.result),
            }
        )),
        _ => Verdict::from_actions(vec![Action::StartUnit { unit: name, inputs }]),
    }
}
