//! How far one machine is, by what it says.

use std::time::Duration;

use super::record::{Machine, Spent, State};
use super::seen::{Answer, Report};
use super::{Effect, Options};
use crate::minors::{Part, Raise};
use crate::release::Version;

/// How often giving it the release may come to nothing.
const TRIES: u8 = 5;

/// What a machine is judged by in one look.
pub(super) struct Terms<'a> {
    pub version: Version,
    /// Whether there is a release of it to give.
    pub has_release: bool,
    /// What this machine is at, once it has the version.
    pub raise: Option<Raise>,
    pub options: &'a Options,
    pub passed_ms: u64,
    pub aborted: bool,
    /// Whether those that have not gone down yet are to stay: it is aborted, or its version has fallen back.
    pub withdrawn: bool,
    /// Whether others have yet to begin: one that was done and is not well counts as away then.
    pub more_to_come: bool,
    /// Whether it is the first of its role.
    pub first: bool,
}

/// What concerns more than the machine.
pub(super) enum News {
    /// It has gone over by this order.
    Proved,
    Failed(String),
    FellBack(String),
    Do(Effect),
}

/// Takes in what came of an effect.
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
        .then(|| News::Failed(format!("it was not prepared in {TRIES} tries: {why}")))
}

/// Takes in that it does not answer.
pub(super) fn silent(machine: &mut Machine, why: &str, terms: &Terms<'_>) -> Option<News> {
    let why = format!("it does not answer: {why}");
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

/// Takes in what it says.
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
            "it runs version {} again",
            report.running
        )));
    }
    if !terms.has_release && machine.state.is_ahead() {
        machine.enter(
            State::Skipped,
            "it runs another version, and the order has no release",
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
            machine.enter(State::Skipped, "it runs a later version");
            None
        }
        State::Pending => pending(machine, report, was_absent),
        State::Prepared { generation } => prepared(machine, generation, report, terms),
        // In the boot of the order a fall back is an earlier one.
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
                "it runs version {} again",
                report.running
            )))
        }),
        State::Failed | State::Skipped => None,
    }
}

/// It has the version, and is at a later step. It is there once the program itself says so.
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
                "the agent of version {} raises no minors",
                report.running
            ))
        });
    };
    let Some(runs) = minors.parts.get(&raise.part) else {
        return runs_it(machine, report, terms);
    };
    if runs.desired >= raise.minor {
        let lacks =
            (runs.answers < Some(raise.minor)).then(|| format!("{raise} does not answer yet"));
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
            let why = why.as_deref().unwrap_or("machinectl events says why");
            Some(News::Failed(format!(
                "it went back to {}: {why}",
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
        return tried(machine, "the release is no longer beside its system");
    }
    if report.generation != generation {
        machine.enter(
            State::Pending,
            "its config has changed: the new version is asked about it again",
        );
        return None;
    }
    let unwell = report.unwell();
    machine.absent = unwell.is_some();
    machine.say(&unwell.unwrap_or_default());
    None
}

/// It runs the old version still. `accepted`: it has taken the order in this boot.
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
                "it does not go down: {}",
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
            .unwrap_or("machinectl events says why");
        let order = if terms.raise.is_some() {
            "reboot"
        } else {
            "upgrade"
        };
        return Some(News::Failed(format!("its {order} was called off: {why}")));
    }
    if let Some(why) = report.unwell() {
        return unwell(machine, &why, terms);
    }
    // The order did not reach it, was refused, or went with its power. All is asked anew before it is given again.
    let note = match machine.note.as_str() {
        "" => "it does not take the order".to_owned(),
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
            "it is well, and has to stay so for {}",
            span(watched)
        ));
        return None;
    }
    machine.enter(State::Done, "");
    ordered.then_some(News::Proved)
}

/// Its time runs out.
fn unwell(machine: &mut Machine, why: &str, terms: &Terms<'_>) -> Option<News> {
    let limit = terms.options.timeout_seconds;
    machine.spent.unwell_ms += terms.passed_ms;
    machine.spent.well_ms = None;
    machine.say(why);
    (machine.spent.unwell_ms > millis(limit))
        .then(|| News::Failed(format!("after {} {why}", span(limit))))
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
