//! A program that ends again and again over what a new config gives it beyond its defaults goes on with what it ran
//! with before. All else of the config is in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use machine_config::{KubernetesVersion, MachineConfig, Program};
use machine_node::boot::boot_id;
use machine_node::conditions::{Condition, Kind};
use machine_node::ledger::{Entry, Extras, Ledger, Ran, RefusedSettings};
use machine_plan::judge::{Evidence, Terms, Verdict};
use machine_plan::observed::{Observed, Probe};
use machine_plan::stages::Stage;

use crate::status::{StageStatus, StageVerdict};
use crate::watch::Looping;

/// What is known of it.
pub struct Fallback {
    ledger: Arc<Ledger>,
    image: Option<KubernetesVersion>,
    kept: Extras,
    up: BTreeMap<Program, Up>,
    /// Who was given something else, and is still counted by its ends of before.
    changed: BTreeSet<Program>,
}

/// Who does its work, and has not restarted.
#[derive(PartialEq)]
struct Up {
    generation: u64,
    restarts: u32,
    since: Instant,
}

/// Who refuses what a generation gives it, and with whose extra settings it runs.
pub type Refusing = Vec<(Program, Option<u64>)>;

impl Fallback {
    /// On an image with this Kubernetes.
    pub fn new(ledger: Arc<Ledger>, image: Option<KubernetesVersion>) -> Self {
        let kept = ledger.extras();
        Self {
            kept: kept.unwrap_or_else(|| before_it_was_kept(&ledger, image)),
            ledger,
            image,
            up: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }

    /// Whose settings of this generation are not in effect.
    pub fn refusing(&self, generation: u64) -> Refusing {
        let refuses = |program: &Program| {
            let refused = self.kept.refused.get(program.name());
            refused.is_some_and(|refused| refused.generation == generation)
        };
        let refusing = Program::ALL.into_iter().filter(refuses);
        let instead = |program| self.instead(program, generation);
        let instead = |program| instead(program).map(|entry| entry.generation.number);
        refusing
            .map(|program| (program, instead(program)))
            .collect()
    }

    /// What the machine is made by: the document in force, but for what programs refuse.
    pub fn config(&self, entry: &Entry) -> MachineConfig {
        let refusing = self.refusing(entry.generation.number).into_iter();
        let config = entry.bundle.config.clone();
        refusing.fold(config, |config, (program, _)| {
            self.without(config, program, entry.generation.number)
        })
    }

    /// What is wrong.
    pub fn conditions(&self, entry: &Entry) -> Vec<Condition> {
        let number = entry.generation.number;
        let condition = |(program, instead): (Program, Option<u64>)| {
            let instead = match instead {
                Some(ran) => format!("with those of generation {ran}"),
                None => "without any".to_owned(),
            };
            let message = format!(
                "it ended again and again with its extra settings of generation {number}, and runs {instead}"
            );
            let next = format!(
                "correct them in {}, and apply the config: it is tried anew then",
                program.section()
            );
            let condition = Condition::new(Kind::SettingsRefused, program.name(), message);
            let log = self.kept.refused[program.name()].log.clone();
            Condition { log, ..condition }.next(next)
        };
        self.refusing(number).into_iter().map(condition).collect()
    }

    /// When there is news without a change: who is up for long enough has run.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        let waits = self.up.iter();
        let waits = waits.filter(|(program, up)| !self.has_run(**program, up.generation));
        let left = |up: &Up| Terms::SETTINGS.left(&Evidence::Works, now.duration_since(up.since));
        waits.map(|(_, up)| left(up)).min()
    }

    /// Takes in what a look saw, and says whether the machine is to be made by another config than before.
    pub fn note(
        &mut self,
        entry: &Entry,
        loops: &[Looping],
        observed: &Observed,
        stages: &[StageStatus],
        now: Instant,
    ) -> bool {
        let generation = entry.generation.number;
        let (before, refusing) = (self.kept.clone(), self.refusing(generation));
        for program in Program::ALL {
            // It ends where no etcd answers, whatever its settings are.
            if program == Program::ApiServer && !etcd_answers(observed) {
                self.up.remove(&program);
                continue;
            }
            // And kubelet where containerd does.
            let looping = |program: Program| {
                let is =
                    move |one: &&Looping| one.name.trim_end_matches(".service") == program.name();
                loops.iter().find(is)
            };
            let runtime = observed
                .host
                .units
                .get("containerd.service")
                .and_then(Probe::seen);
            let away = runtime.is_some_and(|unit| unit.active_state != "active");
            if program == Program::Kubelet && (away || looping(Program::Containerd).is_some()) {
                self.up.remove(&program);
                continue;
            }
            if let Some(running) = looping(program) {
                self.up.remove(&program);
                let verdict =
                    Terms::SETTINGS.judge(&Evidence::Fails(running.name.clone()), Duration::ZERO);
                if matches!(verdict, Some(Verdict::Sick(_))) && !self.changed.contains(&program) {
                    self.ends(program, entry, running);
                }
                continue;
            }
            self.changed.remove(&program);
            let refuses = refusing.iter().any(|(one, _)| *one == program);
            let restarts = restarts(program, observed, stages).filter(|_| !refuses);
            let Some(restarts) = restarts else {
                self.up.remove(&program);
                continue;
            };
            let same = |up: &&Up| (up.generation, up.restarts) == (generation, restarts);
            let since = self
                .up
                .get(&program)
                .filter(same)
                .map_or(now, |up| up.since);
            let up = Up {
                generation,
                restarts,
                since,
            };
            self.up.insert(program, up);
            let verdict = Terms::SETTINGS.judge(&Evidence::Works, now.duration_since(since));
            if verdict == Some(Verdict::Well) && !self.has_run(program, generation) {
                let ran = Ran::on(generation, self.image);
                self.kept.ran.insert(program.name().to_owned(), ran);
            }
        }
        if self.kept != before {
            keep(&self.ledger, &self.kept);
        }
        self.refusing(generation) != refusing
    }

    /// It ends again and again with what it has.
    fn ends(&mut self, program: Program, entry: &Entry, running: &Looping) {
        let generation = entry.generation.number;
        let name = program.name();
        let refused = self.kept.refused.get(name);
        if refused.is_some_and(|refused| refused.generation == generation) {
            // Those of before, which only another image has run with: it goes on without any.
            let image = self.image.map(|image| image.to_string());
            if self
                .kept
                .ran
                .get(name)
                .is_some_and(|ran| ran.kubernetes != image)
            {
                self.kept.ran.remove(name);
                self.changed.insert(program);
            }
            return;
        }
        let own = &entry.bundle.config;
        if !self.has_run(program, generation)
            && self.without(own.clone(), program, generation) != *own
        {
            let log = running.log.clone();
            let refused = RefusedSettings { generation, log };
            self.kept.refused.insert(name.to_owned(), refused);
            self.changed.insert(program);
        }
    }

    fn has_run(&self, program: Program, generation: u64) -> bool {
        self.kept.ran.get(program.name()) == Some(&Ran::on(generation, self.image))
    }

    /// The last generation but this one whose settings it ran with.
    fn instead(&self, program: Program, generation: u64) -> Option<Arc<Entry>> {
        let ran = self.kept.ran.get(program.name())?.generation;
        self.ledger.get(ran).ok().filter(|_| ran != generation)
    }

    fn without(&self, config: MachineConfig, program: Program, generation: u64) -> MachineConfig {
        let instead = self.instead(program, generation);
        config.with_extras_of(program, instead.as_ref().map(|entry| &entry.bundle.config))
    }
}

/// A machine that an earlier release has run for a boot or more runs with what it has. That of a new one is yet to be seen:
/// what is kept from here on says so after a power cut too.
fn before_it_was_kept(ledger: &Ledger, image: Option<KubernetesVersion>) -> Extras {
    let mut extras = Extras::default();
    let current = ledger.current().map(|entry| entry.generation.clone());
    if let Some(generation) = current.filter(|one| one.boot_id != boot_id()) {
        let ran = Ran::on(generation.number, image);
        let all = Program::ALL.map(|program| (program.name().to_owned(), ran.clone()));
        extras.ran = all.into();
    }
    keep(ledger, &extras);
    extras
}

fn keep(ledger: &Ledger, extras: &Extras) {
    if let Err(error) = ledger.keep_extras(extras) {
        tracing::warn!("cannot remember which settings programs run with: {error}");
    }
}

fn etcd_answers(observed: &Observed) -> bool {
    observed.etcd.health == Probe::Seen(()) || observed.etcd.members.seen().is_some()
}

/// How often it was restarted, where it does its work.
fn restarts(program: Program, observed: &Observed, stages: &[StageStatus]) -> Option<u32> {
    let node_ready = observed.kube.node.seen().is_some_and(|node| node.ready);
    let (stage, works) = match program {
        Program::Containerd => (Stage::Runtime, node_ready),
        Program::Kubelet => (Stage::Kubelet, node_ready),
        Program::Etcd => (Stage::Etcd, observed.etcd.health == Probe::Seen(())),
        Program::ApiServer => (Stage::Api, observed.kube.api_server == Probe::Seen(())),
        Program::ControllerManager | Program::Scheduler => (
            Stage::Controllers,
            observed.kube.api_server == Probe::Seen(()),
        ),
    };
    let settled = |status: &StageStatus| {
        status.name == stage.word() && status.verdict == StageVerdict::Settled
    };
    if !works || !stages.iter().any(settled) {
        return None;
    }
    let unit = format!("{program}.service");
    let unit = observed.host.units.get(&unit).and_then(Probe::seen);
    let pod = observed.kube.static_pods.get(program.name());
    unit.map(|unit| unit.restarts).or(pod.copied())
}

#[cfg(test)]
mod tests;
