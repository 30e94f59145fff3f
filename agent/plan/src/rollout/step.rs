//! One step of a rollout: who is how far, and who begins.

use std::time::Duration;

use super::follow::{self, News, Terms};
use super::record::{FellBack, Machine, Phase, Rollout, State, clipped, some};
use super::seen::Seen;

/// Machines that are given the release at once.
const PREPARING: usize = 4;

/// What one look counts at most. More has passed only where nobody could look: the cluster was away.
const COUNTED: Duration = Duration::from_secs(30);

/// Versions that are remembered to have failed.
const REMEMBERED: usize = 16;

/// What is done to a machine. Each may be lost, or done twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The release is put beside its system. At a later step it is asked what speaks against that, and copies etcd's data.
    Prepare {
        /// Which.
        machine: String,
        /// Of its config now.
        generation: u64,
    },
    /// It is ordered to restart with the release, or to take its step.
    Upgrade {
        /// Which.
        machine: String,
    },
    /// That order is called off.
    CallOff {
        /// Which.
        machine: String,
        /// The order's id.
        order: String,
    },
}

impl Effect {
    /// To which.
    pub fn machine(&self) -> &str {
        let (Self::Prepare { machine, .. }
        | Self::Upgrade { machine }
        | Self::CallOff { machine, .. }) = self;
        machine
    }
}

/// What a look comes to.
#[derive(Debug, Clone)]
pub struct Step {
    /// To be written first.
    pub rollout: Rollout,
    /// To be done only once it is.
    pub effects: Vec<Effect>,
    /// A machine would begin: plan again, with what the gates say.
    pub asks_gates: bool,
}

/// Pure and total: the same record and look give the same step.
pub fn step(before: &Rollout, seen: &Seen) -> Step {
    let mut step = Step {
        rollout: before.clone(),
        effects: Vec::new(),
        asks_gates: false,
    };
    if let Some(listing) = &seen.listing {
        step.rollout.list(listing);
    }
    step.follow(seen);
    if step.rollout.phase.goes_on() {
        step.rollout.go_on_to_next_step();
        step.prepare(seen);
        let (phase, mut message) = step.begin(seen);
        if seen.clock_unconfirmed && !before.options.hours.is_empty() {
            let leader = &before.leader;
            message += &format!(
                " (warning: --hours uses the clock of {leader}, which no time server has confirmed)"
            );
        }
        (step.rollout.phase, step.rollout.message) = (phase, clipped(&message));
    }
    step
}

impl Step {
    fn follow(&mut self, seen: &Seen) {
        let rollout = &mut self.rollout;
        // Of one that has come back, too: it may be the next to begin in this very step.
        let could = |one: &Machine| {
            one.is_next()
                || (one.state.is_ahead()
                    && matches!(seen.reports.get(&one.name), Some(Ok(report)) if report.unwell().is_none()))
        };
        let more_to_come = rollout.phase.goes_on() && rollout.machines.iter().any(could);
        for index in 0..rollout.machines.len() {
            let (has_release, raise) = (
                rollout.has_release(),
                rollout.raise_of(&rollout.machines[index]),
            );
            let machine = &mut rollout.machines[index];
            let terms = Terms {
                version: rollout.version,
                has_release,
                raise,
                options: &rollout.options,
                passed_ms: u64::try_from(seen.passed.min(COUNTED).as_millis()).unwrap_or(0),
                aborted: rollout.phase == Phase::Aborted,
                withdrawn: rollout.phase == Phase::Aborted
                    || (rollout.phase == Phase::Stopped
                        && rollout
                            .fell_back
                            .iter()
                            .any(|one| one.version == rollout.version)),
                more_to_come,
                first: !rollout.proved.contains(&machine.role),
            };
            let answered = seen
                .answers
                .get(&machine.name)
                .and_then(|answer| follow::answered(machine, answer));
            let news = answered.or_else(|| match seen.reports.get(&machine.name)? {
                Ok(report) => follow::heard(machine, report, &terms),
                Err(why) => follow::silent(machine, why, &terms),
            });
            let why = match news {
                None => continue,
                Some(News::Do(effect)) => {
                    self.effects.push(effect);
                    continue;
                }
                Some(News::Proved) => {
                    rollout.proved.extend(terms.first.then_some(machine.role));
                    continue;
                }
                Some(News::Failed(why)) => why,
                Some(News::FellBack(why)) => {
                    let all = &mut rollout.fell_back;
                    all.retain(|one| one.version != rollout.version);
                    all.insert(
                        0,
                        FellBack {
                            version: rollout.version,
                            machine: machine.name.clone(),
                            why: clipped(&why),
                        },
                    );
                    all.truncate(REMEMBERED);
                    format!(
                        "it went back to {}: {why}",
                        machine.running.unwrap_or_default()
                    )
                }
            };
            machine.enter(State::Failed, &why);
            if !matches!(rollout.phase, Phase::Stopped | Phase::Aborted) {
                (rollout.phase, rollout.message) = (
                    Phase::Stopped,
                    format!("{}: {}", machine.name, machine.note),
                );
            }
        }
    }

    fn prepare(&mut self, seen: &Seen) {
        let pending = self.rollout.machines.iter().filter(|one| {
            one.is_next() && one.state == State::Pending && !seen.preparing.contains(&one.name)
        });
        let pending = pending.filter(|one| one.step > 0 || seen.lacks_release.is_none());
        let effects = pending.filter_map(|one| {
            let generation = seen.reports.get(&one.name)?.as_ref().ok()?.generation;
            Some(Effect::Prepare {
                machine: one.name.clone(),
                generation,
            })
        });
        self.effects
            .extend(effects.take(PREPARING.saturating_sub(seen.preparing.len())));
    }

    /// Has those begin that may, and says how it stands then.
    fn begin(&mut self, seen: &Seen) -> (Phase, String) {
        let held = match may_begin(&self.rollout, seen) {
            Err(held) => held,
            Ok(next) => match &seen.gates {
                None if !self.rollout.options.gates.is_empty() => {
                    self.asks_gates = true;
                    (Phase::Held, "its gates have not been asked".to_owned())
                }
                Some(Err(why)) => (Phase::Held, why.clone()),
                _ => {
                    next.into_iter().for_each(|index| self.order(index, seen));
                    (Phase::Running, String::new())
                }
            },
        };
        let away: Vec<_> = self.rollout.away().collect();
        match away[..] {
            [] => held,
            [one] if !one.note.is_empty() => {
                (Phase::Running, format!("{}: {}", one.name, one.note))
            }
            _ => (
                Phase::Running,
                format!("away: {}", some(away.iter().map(|one| one.name.as_str()))),
            ),
        }
    }

    fn order(&mut self, index: usize, seen: &Seen) {
        let machine = &mut self.rollout.machines[index];
        if let (State::Prepared { generation }, Some(Ok(report))) =
            (&machine.state, seen.reports.get(&machine.name))
        {
            machine.state = State::Upgrading {
                generation: *generation,
                boot: report.boot.clone(),
                accepted: false,
            };
            self.effects.push(Effect::Upgrade {
                machine: machine.name.clone(),
            });
        }
    }
}

/// The places of those that may begin if the gates are open, or how it stands without.
fn may_begin(rollout: &Rollout, seen: &Seen) -> Result<Vec<usize>, (Phase, String)> {
    let machines = &rollout.machines;
    let named = |which: fn(&Machine) -> bool| {
        some(
            machines
                .iter()
                .filter(|one| which(one))
                .map(|one| one.name.as_str()),
        )
    };
    let Some(next) = rollout.next() else {
        return Err(
            match (
                named(|one| one.state.is_ahead()),
                named(|one| one.state == State::Skipped),
            ) {
                (absent, _) if !absent.is_empty() => {
                    (Phase::Waiting, format!("{absent} will go once on and well"))
                }
                (_, skipped) if !skipped.is_empty() => (Phase::Done, format!("without {skipped}")),
                _ => (Phase::Done, String::new()),
            },
        );
    };
    let unwell = |one: &Machine| match seen.reports.get(&one.name) {
        Some(Ok(report)) => report.unwell(),
        Some(Err(why)) => Some(format!("it does not answer: {why}")),
        None => Some("it has not been asked yet".to_owned()),
    };
    let needed = machines.iter().filter(|one| !one.is_worker());
    if let Some((one, why)) = needed.clone().find_map(|one| Some((one, unwell(one)?))) {
        return Err((Phase::Held, format!("{}: {why}", one.name)));
    }

    // Others than workers go alone, and all of them before any worker.
    let alone = !next.is_worker() || needed.clone().any(|one| one.state.is_away());
    let places = if alone { 1 } else { rollout.bound() }.saturating_sub(rollout.away().count());
    let ready = |(_, one): &(usize, &Machine)| {
        matches!(one.state, State::Prepared { .. })
            && unwell(one).is_none()
            && (next.is_worker() || one.name == next.name)
    };
    let ready: Vec<_> = machines
        .iter()
        .enumerate()
        .filter(ready)
        .map(|(index, _)| index)
        .take(places)
        .collect();
    // What a release has against a machine shows before the first one restarts.
    let begun = !rollout.proved.is_empty() || rollout.away().next().is_some();
    let pending = named(|one| one.is_next() && one.state == State::Pending);
    if ready.is_empty() || !(begun || pending.is_empty()) {
        return Err(match &seen.lacks_release {
            _ if pending.is_empty() => (Phase::Running, format!("{} is next", next.name)),
            _ if next.step > 0 => (Phase::Running, format!("preparing {pending}")),
            Some(why) => (
                Phase::Held,
                format!("{} does not have the release: {why}", rollout.leader),
            ),
            None => (
                Phase::Running,
                format!("the release is being given to {pending}"),
            ),
        });
    }
    let hours = &rollout.options.hours;
    if !hours.is_empty() && !hours.iter().any(|hours| hours.has(seen.now)) {
        let hours: Vec<_> = hours.iter().map(ToString::to_string).collect();
        return Err((
            Phase::OutsideHours,
            format!("machines begin only {}", hours.join(", or ")),
        ));
    }
    Ok(ready)
}
