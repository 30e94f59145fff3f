//! Supervised units: restarted only when what they read has changed.

use super::look::{Look, removals, writes};
use crate::action::Action;
use crate::desired::Unit;
use crate::observed::Probe;
use crate::verdict::Verdict;

pub(super) fn runtime(look: &Look<'_>) -> Verdict {
    let unit = look.desired.runtime.as_ref();
    unit.map_or(Verdict::Settled, |unit| supervise(look, unit, &unit.inputs))
}

/// A unit that is restarted to take what is new.
pub(super) fn restarted(look: &Look<'_>, unit: &Unit) -> Verdict {
    supervise(look, unit, &unit.inputs)
}

/// Whether it runs or will by itself; also where nobody can tell.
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

/// A unit that takes what is new while it goes on.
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

/// Whether the unit was started with its present inputs in this boot. One that has none and never had
/// any is as it should be.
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

/// What is waited for where the manager does not tell of a unit.
pub(super) fn silent(unit: &Unit, why: &str) -> String {
    format!("cannot ask systemd about {}: {why}", unit.name)
}

/// What brings a unit to run with its files and these inputs.
pub(super) fn supervise(look: &Look<'_>, unit: &Unit, inputs: &str) -> Verdict {
    let seen = match look.observed.host.units.get(unit.name) {
        Some(Probe::Seen(seen)) => seen,
        Some(Probe::Unreadable(why)) => return Verdict::wait(silent(unit, why)),
        Some(Probe::Absent) | None => {
            return Verdict::blocked(
                format!("systemd knows no unit {}", unit.name),
                "the image lacks it: boot a complete image",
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
        // systemd itself is about to start it again; a start of ours would only
        // cut its pause short.
        ("activating" | "deactivating" | "reloading", sub) => Verdict::wait(format!(
            "{} is {sub}{}",
            unit.name,
            match seen.restarts {
                0 => String::new(),
                n => format!(" after {n} restarts, last result {}", seen.result),
            }
        )),
        _ => Verdict::act(vec![Action::StartUnit { unit: name, inputs }]),
    }
}
