//! Plans the systemd units that the agent supervises. A unit is restarted only when its input files
//! have changed.

use super::look::{Look, removals, writes};
use crate::action::Action;
use crate::desired::Unit;
use crate::observed::Probe;
use crate::verdict::Verdict;

pub(super) fn runtime(look: &Look<'_>) -> Verdict {
    let unit = look.desired.runtime.as_ref();
    unit.map_or(Verdict::Settled, |unit| supervise(look, unit, &unit.inputs))
}

/// Keeps a unit running, and restarts it when its inputs change.
pub(super) fn restarted(look: &Look<'_>, unit: &Unit) -> Verdict {
    supervise(look, unit, &unit.inputs)
}

/// Whether the unit is running or systemd is about to start it. Also returns `true` if the unit's
/// state cannot be read.
pub(super) fn runs(look: &Look<'_>, name: &str) -> bool {
    match look.observed.host.units.get(name) {
        Some(Probe::Seen(seen)) => matches!(
            seen.active_state.as_str(),
            "active" | "activating" | "deactivating" | "reloading" | "refreshing"
        ),
        Some(Probe::Unreadable(_)) => true,
        Some(Probe::Absent) | None => false,
    }
}

/// Keeps a unit running, and reloads it instead of restarting it when its inputs change.
pub(super) fn reloaded(look: &Look<'_>, unit: &Unit) -> Verdict {
    let seen = look
        .observed
        .host
        .units
        .get(unit.name)
        .and_then(Probe::seen);
    let runs = seen.is_some_and(|seen| seen.active_state == "active" && seen.inputs.is_some());
    let restart = supervise(look, unit, &unit.inputs);
    let Verdict::Act { actions } = restart else {
        return restart;
    };
    let gentle = |action| match action {
        Action::RestartUnit { unit, inputs } if runs => Action::ReloadUnit { unit, inputs },
        other => other,
    };
    Verdict::act(actions.into_iter().map(gentle).collect())
}

/// Whether the unit was started with its current inputs in this boot. A unit that has no files and
/// was never started also counts as up to date.
pub(super) fn applied(look: &Look<'_>, unit: &Unit) -> bool {
    let seen = look
        .observed
        .host
        .units
        .get(unit.name)
        .and_then(Probe::seen);
    let never = seen.is_none_or(|seen| seen.inputs.is_none());
    (unit.files.is_empty() && never) || started_with(look, unit.name, &unit.inputs)
}

pub(super) fn started_with(look: &Look<'_>, name: &str, inputs: &str) -> bool {
    let seen = look.observed.host.units.get(name).and_then(Probe::seen);
    seen.and_then(|u| u.inputs.as_deref()) == Some(inputs)
}

/// Returns the message for a unit whose state cannot be read from systemd.
pub(super) fn silent(unit: &Unit, why: &str) -> String {
    format!("cannot get the state of {} from systemd: {why}", unit.name)
}

/// Plans the actions that write a unit's files and keep it running with these inputs.
pub(super) fn supervise(look: &Look<'_>, unit: &Unit, inputs: &str) -> Verdict {
    let seen = match look.observed.host.units.get(unit.name) {
        Some(Probe::Seen(seen)) => seen,
        Some(Probe::Unreadable(why)) => return Verdict::wait(silent(unit, why)),
        Some(Probe::Absent) | None => {
            return Verdict::blocked(
                format!("systemd unit {} does not exist", unit.name),
                "the OS image is missing this unit: boot a complete image",
            );
        }
    };
    let mut actions = removals(look, unit.place);
    actions.extend(writes(look.observed, &unit.files));
    let told = started_with(look, unit.name, inputs);
    let (name, inputs) = (unit.name.to_owned(), inputs.to_owned());
    if !told || !actions.is_empty() {
        actions.push(Action::RestartUnit { unit: name, inputs });
        return Verdict::act(actions);
    }
    match (seen.active_state.as_str(), seen.sub_state.as_str()) {
        ("active", _) => Verdict::Settled,
        // systemd is about to start the unit again. Starting it here would only shorten the restart
        // delay.
        ("activating" | "deactivating" | "reloading", sub) => Verdict::wait(format!(
            "systemd unit {} is in state {sub}{}",
            unit.name,
            match seen.restarts {
                0 => String::new(),
                n => format!(" after {n} restarts, last result {}", seen.result),
            }
        )),
        _ => Verdict::act(vec![Action::StartUnit { unit: name, inputs }]),
    }
}
