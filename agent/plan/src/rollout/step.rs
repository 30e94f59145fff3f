//! Plans one reconcile pass of a rollout: updates each machine's progress and chooses the machines
//! to prepare and upgrade next.

use std::time::Duration;

use super::follow::{self, News, Terms};
use super::record::{FellBack, Machine, Phase, Rollout, State, clipped, some};
use super::seen::Seen;

/// The maximum number of machines on which the release is staged at the same time.
const PREPARING: usize = 4;

/// The most time that one pass counts against timeouts. A longer gap means that the cluster was
/// down and no leader could observe it.
const COUNTED: Duration = Duration::from_secs(30);

/// The maximum number of rolled-back versions that the rollout record keeps.
const REMEMBERED: usize = 16;

/// A request that the rollout's leader sends to a machine. Any request may be lost or delivered
/// twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Stages the release in the machine's inactive slot. For a minor version upgrade, runs the
    /// preflight checks and backs up etcd instead.
    Prepare {
        /// The name of the machine to prepare.
        machine: String,
        /// The generation of the machine's active config.
        generation: u64,
    },
    /// Asks the machine to reboot into the staged release, or to perform its minor version upgrade.
    Upgrade {
        /// The name of the machine to upgrade.
        machine: String,
    },
    /// Cancels an upgrade operation that the machine has not completed.
    CallOff {
        /// The name of the machine that runs the operation.
        machine: String,
        /// The ID of the operation to cancel.
        order: String,
    },
}

impl Effect {
    /// Returns the name of the machine that the request is sent to.
    pub fn machine(&self) -> &str {
        let (Self::Prepare { machine, .. }
        | Self::Upgrade { machine }
        | Self::CallOff { machine, .. }) = self;
        machine
    }
}

/// The result of planning one reconcile pass of a rollout.
#[derive(Debug, Clone)]
pub struct Step {
    /// The updated rollout record, which must be stored before any effect is carried out.
    pub rollout: Rollout,
    /// The requests to send to machines after the record has been stored.
    pub effects: Vec<Effect>,
    /// Whether a machine is ready to start, so the caller must check the gates and plan again.
    pub asks_gates: bool,
}

/// Plans one reconcile pass of a rollout. The function is pure and total: the same record and
/// observation always give the same plan.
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
        // Include a machine that has just become reachable again, because it may start in this same
        // pass.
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
                        "the machine rolled back to version {}: {why}",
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

    /// Starts the upgrade of every machine that may start, and returns the rollout's new phase and
    /// message.
    fn begin(&mut self, seen: &Seen) -> (Phase, String) {
        let held = match may_begin(&self.rollout, seen) {
            Err(held) => held,
            Ok(next) => match &seen.gates {
                None if !self.rollout.options.gates.is_empty() => {
                    self.asks_gates = true;
                    (Phase::Held, "the rollout's gates have not been checked yet".to_owned())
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
                format!("upgrading machines: {}", some(away.iter().map(|one| one.name.as_str()))),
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

/// Returns the indexes of the machines that may start if the gates are open. If none may start, the
/// error is the rollout's phase and message.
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
                    (Phase::Waiting, format!("waiting for these workers to be reachable and healthy before upgrading them: {absent}"))
                }
                (_, skipped) if !skipped.is_empty() => (Phase::Done, format!("skipped machines: {skipped}")),
                _ => (Phase::Done, String::new()),
            },
        );
    };
    let unwell = |one: &Machine| match seen.reports.get(&one.name) {
        Some(Ok(report)) => report.unwell(),
        Some(Err(why)) => Some(format!("the machine is not responding: {why}")),
        None => Some("the machine's status has not been queried yet".to_owned()),
    };
    let needed = machines.iter().filter(|one| !one.is_worker());
    if let Some((one, why)) = needed.clone().find_map(|one| Some((one, unwell(one)?))) {
        return Err((Phase::Held, format!("{}: {why}", one.name)));
    }

    // Control plane and etcd machines upgrade one at a time, and before any worker.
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
    // Prepare all available machines before the first reboot, so that a machine that rejects the
    // release is found early.
    let begun = !rollout.proved.is_empty() || rollout.away().next().is_some();
    let pending = named(|one| one.is_next() && one.state == State::Pending);
    if ready.is_empty() || !(begun || pending.is_empty()) {
        return Err(match &seen.lacks_release {
            _ if pending.is_empty() => (Phase::Running, format!("machine {} will be upgraded next", next.name)),
            _ if next.step > 0 => (Phase::Running, format!("preparing {pending} for the minor version upgrade")),
            Some(why) => (
                Phase::Held,
                format!("the rollout leader {} does not have the release: {why}", rollout.leader),
            ),
            None => (
                Phase::Running,
                format!("staging the release on {pending}"),
            ),
        });
    }
    let hours = &rollout.options.hours;
    if !hours.is_empty() && !hours.iter().any(|hours| hours.has(seen.now)) {
        let hours: Vec<_> = hours.iter().map(ToString::to_string).collect();
        return Err((
            Phase::OutsideHours,
            format!("waiting for a maintenance window: {}", hours.join(", or ")),
        ));
    }
    Ok(ready)
}
