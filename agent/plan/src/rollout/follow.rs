//! Updates one machine's state in a rollout from the machine's status reports.

use std::time::Duration;

use super::record::{Machine, Spent, State};
use super::seen::{Answer, Report};
use super::{Effect, Options};
use crate::minors::{Part, Raise};
use crate::release::Version;

/// How many attempts to prepare a machine may fail before the rollout marks the machine as failed.
const TRIES: u8 = 5;

/// The rollout-wide facts needed to evaluate one machine's progress in one reconcile pass.
pub(super) struct Terms<'a> {
    pub version: Version,
    /// Whether the rollout has an OS release to stage, rather than only minor version upgrades.
    pub has_release: bool,
    /// The minor version upgrade that this machine is working on. `None` during the OS upgrade.
    pub raise: Option<Raise>,
    pub options: &'a Options,
    pub passed_ms: u64,
    pub aborted: bool,
    /// Whether to cancel the upgrades of machines that have not rebooted yet, because the rollout
    /// was aborted or a machine rolled back.
    pub withdrawn: bool,
    /// Whether other machines have yet to start. If so, a machine that was done and becomes
    /// unhealthy counts as unavailable again.
    pub more_to_come: bool,
    /// Whether no machine with the same role has completed this step yet, which makes this machine
    /// the canary.
    pub first: bool,
}

/// A change in one machine's progress that affects the rollout as a whole.
pub(super) enum News {
    /// The rollout upgraded the machine, and the machine passed its health checks.
    Proved,
    Failed(String),
    FellBack(String),
    Do(Effect),
}

/// Updates the machine's state with the outcome of a request that the leader sent earlier.
pub(super) fn answered(machine: &mut Machine, answer: &Answer) -> Option<News> {
    match (&mut machine.state, answer) {
        (State::Pending, Answer::Prepared(generation)) => {
            machine.state = State::Prepared {
                generation: *generation,
            };
            machine.say("");
        }
        (State::Pending | State::Upgrading { .. }, Answer::Refused(why)) => {
            return Some(News::Failed(why.clone()));
        }
        (State::Pending, Answer::NotNow(why)) => return tried(machine, why),
        (State::Upgrading { accepted, .. }, Answer::Accepted) => {
            *accepted = true;
            machine.spent = Spent::default();
        }
        (State::Upgrading { .. }, Answer::NotNow(why)) => machine.say(why),
        _ => {}
    }
    None
}

fn tried(machine: &mut Machine, why: &str) -> Option<News> {
    machine.spent.tries += 1;
    machine.say(why);
    (machine.spent.tries >= TRIES)
        .then(|| News::Failed(format!("cannot prepare the machine for the upgrade after {TRIES} attempts: {why}")))
}

/// Updates the state of a machine that did not respond to the status query.
pub(super) fn silent(machine: &mut Machine, why: &str, terms: &Terms<'_>) -> Option<News> {
    let why = format!("the machine is not responding: {why}");
    machine.absent = true;
    match machine.state {
        State::Pending | State::Prepared { .. } => {
            machine.spent = Spent::default();
            machine.say(&why);
            None
        }
        State::Done if terms.more_to_come => {
            machine.enter(State::Proving { ordered: false }, &why);
            None
        }
        State::Upgrading { .. } | State::Proving { .. } => unwell(machine, &why, terms),
        State::Done | State::Failed | State::Skipped => None,
    }
}

/// Updates the machine's state from its status report.
pub(super) fn heard(machine: &mut Machine, report: &Report, terms: &Terms<'_>) -> Option<News> {
    let was_absent = std::mem::take(&mut machine.absent);
    machine.running = Some(report.running);
    if report.running == terms.version {
        return match terms.raise {
            Some(raise) => raises(machine, report, was_absent, raise, terms),
            None => runs_it(machine, report, terms),
        };
    }
    if terms.raise.is_some() && !matches!(machine.state, State::Failed | State::Skipped) {
        machine.step = 0;
        return Some(News::Failed(format!(
            "the machine has unexpectedly returned to version {}",
            report.running
        )));
    }
    if !terms.has_release && machine.state.is_ahead() {
        machine.enter(
            State::Skipped,
            "the machine runs a different OS version, and the rollout has no release to install",
        );
        return None;
    }
    let left = report
        .left(terms.version)
        .map(|why| News::FellBack(why.to_owned()));
    match machine.state.clone() {
        State::Pending | State::Prepared { .. } if left.is_some() && !machine.retried => left,
        State::Pending | State::Prepared { .. } | State::Proving { .. } | State::Done
            if report.running > terms.version && !terms.options.downgrade =>
        {
            machine.enter(State::Skipped, "the machine already runs a newer version than the rollout's");
            None
        }
        State::Pending => pending(machine, report, was_absent),
        State::Prepared { generation } => prepared(machine, generation, report, terms),
        // Until the machine has rebooted, a reported rollback belongs to an earlier upgrade.
        State::Upgrading { boot, .. } if boot != report.boot && left.is_some() => left,
        State::Upgrading {
            generation,
            boot,
            accepted,
        } => {
            let accepted = accepted && boot == report.boot;
            ordered(machine, generation, accepted, report, terms)
        }
        State::Proving { .. } | State::Done => left.or_else(|| {
            Some(News::Failed(format!(
                "the machine has unexpectedly returned to version {}",
                report.running
            )))
        }),
        State::Failed | State::Skipped => None,
    }
}

/// Tracks a minor version upgrade on a machine that already runs the target OS version. The upgrade
/// is complete when the component itself reports the new minor version.
fn raises(
    machine: &mut Machine,
    report: &Report,
    was_absent: bool,
    raise: Raise,
    terms: &Terms<'_>,
) -> Option<News> {
    let over = matches!(machine.state, State::Failed | State::Skipped);
    let Some(minors) = &report.minors else {
        return (!over).then(|| {
            News::Failed(format!(
                "the agent of version {} does not support minor version upgrades",
                report.running
            ))
        });
    };
    let Some(runs) = minors.parts.get(&raise.part) else {
        return runs_it(machine, report, terms);
    };
    if runs.desired >= raise.minor {
        let lacks =
            (runs.answers < Some(raise.minor)).then(|| format!("{raise} is not responding yet after its upgrade"));
        return runs_it(
            machine,
            &Report {
                lacks: lacks.or_else(|| report.lacks.clone()),
                ..report.clone()
            },
            terms,
        );
    }
    match (machine.state.clone(), &minors.went_back) {
        (State::Failed | State::Skipped, _) => None,
        (State::Pending, _) => pending(machine, report, was_absent),
        (State::Prepared { generation }, _) => prepared(machine, generation, report, terms),
        (
            State::Upgrading {
                generation,
                boot,
                accepted,
            },
            None,
        )
        | (
            State::Upgrading {
                generation,
                boot,
                accepted: accepted @ false,
            },
            _,
        ) => ordered(
            machine,
            generation,
            accepted && boot == report.boot,
            report,
            terms,
        ),
        (_, why) => {
            let why = why.as_deref().unwrap_or("see machinectl events for the reason");
            Some(News::Failed(format!(
                "the minor version upgrade was rolled back to {}: {why}",
                raise.part.version(runs.desired)
            )))
        }
    }
}

fn pending(machine: &mut Machine, report: &Report, was_absent: bool) -> Option<News> {
    let busy = report.busy();
    machine.absent = busy.is_some();
    if machine.absent || was_absent {
        machine.say(&busy.unwrap_or_default());
    }
    None
}

fn prepared(
    machine: &mut Machine,
    generation: u64,
    report: &Report,
    terms: &Terms<'_>,
) -> Option<News> {
    if terms.raise.is_none() && report.other != Some(terms.version) {
        machine.state = State::Pending;
        return tried(machine, "the staged release is no longer in the machine's inactive slot");
    }
    if report.generation != generation {
        machine.enter(
            State::Pending,
            "the machine's config has changed and must be checked against the new version again",
        );
        return None;
    }
    let unwell = report.unwell();
    machine.absent = unwell.is_some();
    machine.say(&unwell.unwrap_or_default());
    None
}

/// Tracks a machine that was asked to upgrade but still runs the old version. `accepted` is whether
/// the machine accepted the request in its current boot.
fn ordered(
    machine: &mut Machine,
    generation: u64,
    accepted: bool,
    report: &Report,
    terms: &Terms<'_>,
) -> Option<News> {
    let upgrade = report.order.as_ref().filter(|order| {
        order.upgrade || terms.raise.is_some_and(|raise| raise.part == Part::Kubelet)
    });
    machine.state = State::Upgrading {
        generation,
        boot: report.boot.clone(),
        accepted: accepted || upgrade.is_some(),
    };
    if let Some(order) = upgrade {
        let options = terms.options;
        let limit = options.longest_drain() + Duration::from_secs(options.timeout_seconds.into());
        machine.spent.draining_ms += terms.passed_ms;
        machine.say(&report.busy().unwrap_or_default());
        return if Duration::from_millis(machine.spent.draining_ms) > limit {
            Some(News::Failed(format!(
                "timed out waiting for the machine to drain and reboot: {}",
                machine.note
            )))
        } else {
            terms.withdrawn.then(|| {
                News::Do(Effect::CallOff {
                    machine: machine.name.clone(),
                    order: order.id.clone(),
                })
            })
        };
    }
    if accepted && !terms.withdrawn {
        let why = report
            .called_off
            .as_deref()
            .unwrap_or("see machinectl events for the reason");
        let order = if terms.raise.is_some() {
            "reboot"
        } else {
            "upgrade"
        };
        return Some(News::Failed(format!("the machine's {order} was cancelled: {why}")));
    }
    if let Some(why) = report.unwell() {
        return unwell(machine, &why, terms);
    }
    // The request was lost, refused or dropped by a power failure. Repeat all checks before sending
    // it again.
    let note = match machine.note.as_str() {
        "" => "the machine has not accepted the upgrade request".to_owned(),
        note => note.to_owned(),
    };
    let news = unwell(machine, &note, terms);
    if terms.raise.is_none()
        && report.other == Some(terms.version)
        && report.generation == generation
    {
        machine.state = State::Prepared { generation };
    } else {
        machine.state = State::Pending;
    }
    news
}

fn runs_it(machine: &mut Machine, report: &Report, terms: &Terms<'_>) -> Option<News> {
    let ordered = matches!(
        machine.state,
        State::Upgrading { .. } | State::Proving { ordered: true }
    );
    match (&machine.state, report.unwell()) {
        (_, None) => machine.state = State::Proving { ordered },
        (State::Failed | State::Skipped, _) => return None,
        (State::Done, _) if !terms.more_to_come => return None,
        (_, Some(why)) => {
            machine.state = State::Proving { ordered };
            return unwell(machine, &why, terms);
        }
    }
    let options = terms.options;
    let watched = match ordered && !terms.aborted {
        true if terms.first => options.pause_seconds.max(options.canary_seconds),
        true => options.pause_seconds,
        false => 0,
    };
    let well = machine
        .spent
        .well_ms
        .map_or(0, |well| well + terms.passed_ms);
    if well < millis(watched) {
        machine.spent.well_ms = Some(well);
        machine.say(&format!(
            "the machine is healthy and must stay healthy for {}",
            span(watched)
        ));
        return None;
    }
    machine.enter(State::Done, "");
    ordered.then_some(News::Proved)
}

/// Counts the elapsed time against the machine's timeout, and fails the machine when the timeout is
/// exceeded.
fn unwell(machine: &mut Machine, why: &str, terms: &Terms<'_>) -> Option<News> {
    let limit = terms.options.timeout_seconds;
    machine.spent.unwell_ms += terms.passed_ms;
    machine.spent.well_ms = None;
    machine.say(why);
    (machine.spent.unwell_ms > millis(limit))
        .then(|| News::Failed(format!("timed out after {}: {why}", span(limit))))
}

fn millis(seconds: u32) -> u64 {
    u64::from(seconds) * 1000
}

fn span(seconds: u32) -> String {
    match seconds {
        3600.. if seconds.is_multiple_of(3600) => format!("{}h", seconds / 3600),
        60.. if seconds.is_multiple_of(60) => format!("{}m", seconds / 60),
        _ => format!("{seconds}s"),
    }
}
