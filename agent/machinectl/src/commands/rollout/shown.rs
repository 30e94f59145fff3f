//! Formats a rollout as text and as JSON.

use machine_plan::rollout::Hours;
use machine_plan::rollout::Phase;
use machined_proto::v1::{Rollout, StatusResponse};
use serde_json::{Value, json};

use crate::output::table;
use crate::{name, time};

/// Returns the most recently updated rollout status among those that the machines report.
pub(crate) fn latest<'a>(said: impl Iterator<Item = &'a StatusResponse>) -> Option<&'a Rollout> {
    let rollouts = said.filter_map(|status| status.rollout.as_ref());
    rollouts.max_by_key(|rollout| rollout.looked_ms)
}

/// Formats a state and its optional reason as `state: reason`.
pub(super) fn said(state: &str, why: &str) -> String {
    match why {
        "" => state.to_owned(),
        why => format!("{state}: {why}"),
    }
}

/// Describes the current step of a multi-step rollout, in the form `2 of 3, <step>`.
pub(super) fn step(rollout: &Rollout) -> Option<String> {
    let step = rollout
        .steps
        .get(usize::try_from(rollout.step).ok()?.checked_sub(1)?)?;
    Some(format!(
        "{} of {}, {step}",
        rollout.step,
        rollout.steps.len()
    ))
}

/// Summarizes a rollout in one line: its progress, the next machine, and its state with the reason.
pub(crate) fn line(rollout: &Rollout) -> String {
    let next = match rollout.next.as_str() {
        "" => String::new(),
        next => format!(", {next} is next"),
    };
    format!(
        "rollout of {}{}: {} of {} machines done{next}; {}",
        rollout.version,
        step(rollout)
            .map(|step| format!(", step {step}"))
            .unwrap_or_default(),
        rollout.done,
        rollout.total,
        said(&rollout.state, &rollout.message)
    )
}

/// Formats the result of a dry run: the machines, the gates and the maintenance window.
pub(super) fn planned(rollout: &Rollout, gates: &[String]) -> String {
    let window = maintenance_window(rollout, jiff::Timestamp::now().as_second());
    let lines: String = gates
        .iter()
        .chain(&window)
        .map(|line| format!("{line}\n"))
        .collect();
    format!(
        "{}\n{lines}dry run: version {} passed the preflight checks; nothing was changed\n",
        machines(rollout),
        rollout.version
    )
}

/// Describes whether a maintenance window is open at `now`, or when the next one opens.
fn maintenance_window(rollout: &Rollout, now: i64) -> Option<String> {
    let texts = &rollout.options.as_ref()?.hours;
    let windows: Vec<Hours> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    if windows.iter().any(|window| window.has(now)) {
        return Some("a maintenance window is open now".to_owned());
    }
    let next = windows
        .iter()
        .map(|window| window.next_opening(now))
        .min()?;
    Some(format!(
        "the next maintenance window opens at {}",
        time::shown(next * 1000)
    ))
}

/// Formats the full rollout status. The summary comes last, because the table may list hundreds of
/// machines.
pub(super) fn whole(rollout: &Rollout) -> String {
    let mut text = format!(
        "{}\nrequested by {} at {}",
        machines(rollout),
        rollout.by,
        time::shown(rollout.ordered_ms)
    );
    if !matches!(
        Phase::parse(&rollout.state),
        Some(Phase::Done | Phase::Aborted)
    ) {
        text += &format!(
            "; led by {}, last checked at {}",
            rollout.leader,
            time::shown(rollout.looked_ms)
        );
        let window = maintenance_window(rollout, jiff::Timestamp::now().as_second());
        text.extend(window.map(|window| format!("\n{window}")));
    }
    text += &format!("\n{}\n", line(rollout));
    if !rollout.next_step.is_empty() {
        text += &format!("  next: {}\n", rollout.next_step);
    }
    name::told(text)
}

fn machines(rollout: &Rollout) -> String {
    let rows = rollout.machines.iter().map(|one| {
        [&one.name, &one.role, &one.version, &one.state, &one.message]
            .map(String::clone)
            .to_vec()
    });
    let mut text = table(&["NODE", "ROLE", "VERSION", "STATE", "NOTE"], rows);
    if !rollout.steps.is_empty() {
        text += &format!("\nsteps: {}\n", rollout.steps.join(", "));
    }
    if !rollout.others.is_empty() {
        text += &format!(
            "\nnodes without a machined agent, which are not upgraded: {}\n",
            rollout.others.join(", ")
        );
    }
    text
}

/// Converts a rollout to JSON without its machine list, as it appears in a machine's status.
pub(crate) fn summary(rollout: &Rollout) -> Value {
    json!({
        "version": rollout.version,
        "state": rollout.state,
        "message": rollout.message,
        "nextStep": rollout.next_step,
        "done": rollout.done,
        "total": rollout.total,
        "next": rollout.next,
        "steps": rollout.steps,
        "step": rollout.step,
        "by": rollout.by,
        "since": time::shown(rollout.ordered_ms),
        "leader": rollout.leader,
        "lookedAt": time::shown(rollout.looked_ms),
        "options": rollout.options.as_ref().map(|options| json!({
            "maxUnavailable": options.max_unavailable,
            "canarySeconds": options.canary_seconds,
            "pauseSeconds": options.pause_seconds,
            "drainSeconds": options.drain_seconds,
            "budgetSeconds": options.budget_seconds,
            "maxGraceSeconds": options.max_grace_seconds,
            "machineTimeoutSeconds": options.machine_timeout_seconds,
            "hours": options.hours,
            "waitFor": options.wait_for,
            "downgrade": options.downgrade,
        })),
    })
}

pub(super) fn shape(rollout: &Rollout) -> Value {
    let machines = rollout.machines.iter().map(|one| json!({ "name": one.name, "role": one.role, "version": one.version, "state": one.state, "message": one.message }));
    let mut value = summary(rollout);
    value["machines"] = machines.collect();
    value["others"] = json!(rollout.others);
    value
}
