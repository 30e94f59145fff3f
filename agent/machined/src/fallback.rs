//! Reverts a component's extra settings if they make it crash.
//!
//! If a component such as kubelet enters a crash loop after a config changes its extra settings, it
//! falls back to the last extra settings that worked. The rest of the config stays in effect.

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

/// Tracks which extra settings each component has run with successfully, and which made it crash.
pub struct Fallback {
    ledger: Arc<Ledger>,
    image: Option<KubernetesVersion>,
    kept: Extras,
    up: BTreeMap<Program, Up>,
    /// The components whose settings were just replaced, but which still count as crash-looping
    /// because of earlier crashes.
    changed: BTreeSet<Program>,
}

/// A period in which a component has been healthy and has not restarted.
#[derive(PartialEq)]
struct Up {
    generation: u64,
    restarts: u32,
    since: Instant,
}

/// The components that crash with the active config's extra settings, each with the config
/// generation whose settings it uses instead.
pub type Refusing = Vec<(Program, Option<u64>)>;

impl Fallback {
    /// Loads the stored fallback state. `kubernetes_version` is the version in the running OS
    /// image.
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

    /// Returns the components that do not use the extra settings of `generation`, because they
    /// crashed with them.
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

    /// Returns the config to apply: the active config, with any extra settings that crashed a
    /// component replaced by their fallback.
    pub fn config(&self, entry: &Entry) -> MachineConfig {
        let refusing = self.refusing(entry.generation.number).into_iter();
        let config = entry.bundle.config.clone();
        refusing.fold(config, |config, (program, _)| {
            self.without(config, program, entry.generation.number)
        })
    }

    /// Returns a condition for each component that is running with fallback settings.
    pub fn conditions(&self, entry: &Entry) -> Vec<Condition> {
        let number = entry.generation.number;
        let condition = |(program, instead): (Program, Option<u64>)| {
            let instead = match instead {
                Some(ran) => format!("with the extra settings of generation {ran}"),
                None => "without extra settings".to_owned(),
            };
            let message = format!(
                "the component crashed repeatedly with the extra settings of config generation {number}, and now runs {instead}"
            );
            let next = format!(
                "correct the extra settings in {} and apply the config to try again",
                program.section()
            );
            let condition = Condition::new(Kind::SettingsRefused, program.name(), message);
            let log = self.kept.refused[program.name()].log.clone();
            Condition { log, ..condition }.next(next)
        };
        self.refusing(number).into_iter().map(condition).collect()
    }

    /// Returns the time until the next component has been up long enough for its settings to count
    /// as working.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        let waits = self.up.iter();
        let waits = waits.filter(|(program, up)| !self.has_run(**program, up.generation));
        let left = |up: &Up| Terms::SETTINGS.left(&Evidence::Works, now.duration_since(up.since));
        waits.map(|(_, up)| left(up)).min()
    }

    /// Updates the state from a reconcile pass. Returns whether the effective config has changed.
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
            // The API server crashes while etcd is unreachable, whatever its settings are.
            if program == Program::ApiServer && !etcd_answers(observed) {
                self.up.remove(&program);
                continue;
            }
            // Likewise, kubelet crashes while containerd is down.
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

    /// Handles a component that is in a crash loop, by falling back to other settings if there are
    /// any.
    fn ends(&mut self, program: Program, entry: &Entry, running: &Looping) {
        let generation = entry.generation.number;
        let name = program.name();
        let refused = self.kept.refused.get(name);
        if refused.is_some_and(|refused| refused.generation == generation) {
            // The fallback settings crash too. If they have only worked on another Kubernetes
            // version, run without extra settings.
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

    /// Returns the last config generation, other than `generation`, whose settings worked for the
    /// component.
    fn instead(&self, program: Program, generation: u64) -> Option<Arc<Entry>> {
        let ran = self.kept.ran.get(program.name())?.generation;
        self.ledger.get(ran).ok().filter(|_| ran != generation)
    }

    fn without(&self, config: MachineConfig, program: Program, generation: u64) -> MachineConfig {
        let instead = self.instead(program, generation);
        config.with_extras_of(program, instead.as_ref().map(|entry| &entry.bundle.config))
    }
}

/// Creates and stores the first record. If the active config is from an earlier boot, an older
/// release already ran with it, so its settings count as working. On a new machine the record is
/// empty, and storing it keeps a power cut from making untested settings count as working.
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
        tracing::warn!("cannot store which extra settings work for each component: {error}");
    }
}

fn etcd_answers(observed: &Observed) -> bool {
    observed.etcd.health == Probe::Seen(()) || observed.etcd.members.seen().is_some()
}

/// Returns the component's restart count, or `None` if the component is not healthy.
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
