//! Reverts a component's extra settings if they make it crash.
//!
//! If a component such as kubelet enters a crash loop after a config changes its extra settings, it
//! falls back to the last extra settings that worked. The rest of the config stays in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use machine_config::{ComponentKind, KubernetesVersion, MachineConfig};
use machine_node::boot::boot_id;
use machine_node::conditions::{Condition, ConditionKind};
use machine_node::ledger::{
    ConfigEntry, CrashingExtraSettings, ExtraSettingsHistory, Ledger, WorkingExtraSettings,
};
use machine_plan::observed::{ObservedState, Probe};
use machine_plan::stages::Stage;
use machine_plan::trial_rules::{TrialEvidence, TrialResult, TrialTimeouts};

use crate::status::{StageStatus, StageVerdict};
use crate::watch::CrashingComponent;

/// Tracks which extra settings each component has run with successfully, and which made it crash.
pub struct CrashingSettingsFallback {
    ledger: Arc<Ledger>,
    kubernetes_version: Option<KubernetesVersion>,
    record: ExtraSettingsHistory,
    uptimes: BTreeMap<ComponentKind, Uptime>,
    /// The components whose settings were just replaced, but which still count as crash-looping
    /// because of earlier crashes.
    changed: BTreeSet<ComponentKind>,
}

/// A period in which a component has been healthy and has not restarted.
#[derive(PartialEq)]
struct Uptime {
    generation: u64,
    restarts: u32,
    since: Instant,
}

/// The components that crash with the active config's extra settings, each with the config
/// generation whose settings it uses instead.
pub type FallbackComponents = Vec<(ComponentKind, Option<u64>)>;

impl CrashingSettingsFallback {
    /// Loads the stored fallback state. `kubernetes_version` is the version in the running OS
    /// image.
    pub fn new(ledger: Arc<Ledger>, kubernetes_version: Option<KubernetesVersion>) -> Self {
        let stored = ledger.extra_settings_history();
        Self {
            record: stored.unwrap_or_else(|| create_initial_record(&ledger, kubernetes_version)),
            ledger,
            kubernetes_version,
            uptimes: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }

    /// Returns the components that do not use the extra settings of `generation`, because they
    /// crashed with them.
    pub fn components_in_fallback(&self, generation: u64) -> FallbackComponents {
        let is_in_fallback = |component: &ComponentKind| {
            let refused = self.record.refused.get(component.binary_name());
            refused.is_some_and(|refused| refused.generation == generation)
        };
        let in_fallback = ComponentKind::ALL.into_iter().filter(is_in_fallback);
        let fallback = |component| self.fallback_generation(component, generation);
        let fallback = |component| fallback(component).map(|entry| entry.generation.number);
        in_fallback
            .map(|component| (component, fallback(component)))
            .collect()
    }

    /// Returns the config to apply: the active config, with any extra settings that crashed a
    /// component replaced by their fallback.
    pub fn config_with_fallback_settings(&self, entry: &ConfigEntry) -> MachineConfig {
        let in_fallback = self
            .components_in_fallback(entry.generation.number)
            .into_iter();
        let config = entry.bundle.config.clone();
        in_fallback.fold(config, |config, (component, _)| {
            self.with_fallback_settings(config, component, entry.generation.number)
        })
    }

    /// Returns a condition for each component that is running with fallback settings.
    pub fn conditions_for_fallbacks(&self, entry: &ConfigEntry) -> Vec<Condition> {
        let number = entry.generation.number;
        let condition = |(component, fallback): (ComponentKind, Option<u64>)| {
            let fallback = match fallback {
                Some(working) => format!("with the extra settings of generation {working}"),
                None => "without extra settings".to_owned(),
            };
            let message = format!(
                "the component crashed repeatedly with the extra settings of config generation {number}, and now runs {fallback}"
            );
            let next = format!(
                "correct the extra settings in {} and apply the config to try again",
                component.config_section_path()
            );
            let condition = Condition::new(
                ConditionKind::SettingsRefused,
                component.binary_name(),
                message,
            );
            let log = self.record.refused[component.binary_name()].log.clone();
            Condition { log, ..condition }.with_next_step(next)
        };
        self.components_in_fallback(number)
            .into_iter()
            .map(condition)
            .collect()
    }

    /// Returns the time until the next component has been up long enough for its settings to count
    /// as working.
    pub fn time_until_settings_trial_ends(&self, now: Instant) -> Option<Duration> {
        let waits = self.uptimes.iter();
        let waits =
            waits.filter(|(component, up)| !self.settings_have_worked(**component, up.generation));
        let left = |up: &Uptime| {
            TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS
                .time_until_decision(&TrialEvidence::Passing, now.duration_since(up.since))
        };
        waits.map(|(_, up)| left(up)).min()
    }

    /// Updates the state from a reconcile pass. Returns whether the effective config has changed.
    pub fn track_working_and_crashing_settings(
        &mut self,
        entry: &ConfigEntry,
        loops: &[CrashingComponent],
        observed: &ObservedState,
        stages: &[StageStatus],
        now: Instant,
    ) -> bool {
        let generation = entry.generation.number;
        let (before, in_fallback) = (self.record.clone(), self.components_in_fallback(generation));
        for component in ComponentKind::ALL {
            // The API server crashes while etcd is unreachable, whatever its settings are.
            if component == ComponentKind::ApiServer && !is_etcd_reachable(observed) {
                self.uptimes.remove(&component);
                continue;
            }
            // Likewise, kubelet crashes while containerd is down.
            let looping = |component: ComponentKind| {
                let is = move |one: &&CrashingComponent| {
                    one.name.trim_end_matches(".service") == component.binary_name()
                };
                loops.iter().find(is)
            };
            let runtime = observed
                .host
                .units
                .get("containerd.service")
                .and_then(Probe::seen);
            let runtime_down = runtime.is_some_and(|unit| unit.active_state != "active");
            if component == ComponentKind::Kubelet
                && (runtime_down || looping(ComponentKind::Containerd).is_some())
            {
                self.uptimes.remove(&component);
                continue;
            }
            if let Some(crash_loop) = looping(component) {
                self.uptimes.remove(&component);
                let verdict = TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS.result_if_decided(
                    &TrialEvidence::Failing(crash_loop.name.clone()),
                    Duration::ZERO,
                );
                if matches!(verdict, Some(TrialResult::Unhealthy(_)))
                    && !self.changed.contains(&component)
                {
                    self.handle_crash_loop(component, entry, crash_loop);
                }
                continue;
            }
            self.changed.remove(&component);
            let is_in_fallback = in_fallback.iter().any(|(one, _)| *one == component);
            let restarts =
                restarts_if_healthy(component, observed, stages).filter(|_| !is_in_fallback);
            let Some(restarts) = restarts else {
                self.uptimes.remove(&component);
                continue;
            };
            let same = |up: &&Uptime| (up.generation, up.restarts) == (generation, restarts);
            let since = self
                .uptimes
                .get(&component)
                .filter(same)
                .map_or(now, |up| up.since);
            let up = Uptime {
                generation,
                restarts,
                since,
            };
            self.uptimes.insert(component, up);
            let verdict = TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS
                .result_if_decided(&TrialEvidence::Passing, now.duration_since(since));
            if verdict == Some(TrialResult::Healthy)
                && !self.settings_have_worked(component, generation)
            {
                let working = WorkingExtraSettings::new(generation, self.kubernetes_version);
                self.record
                    .ran
                    .insert(component.binary_name().to_owned(), working);
            }
        }
        if self.record != before {
            store_record(&self.ledger, &self.record);
        }
        self.components_in_fallback(generation) != in_fallback
    }

    /// Handles a component that is in a crash loop, by falling back to other settings if there are
    /// any.
    fn handle_crash_loop(
        &mut self,
        component: ComponentKind,
        entry: &ConfigEntry,
        crash_loop: &CrashingComponent,
    ) {
        let generation = entry.generation.number;
        let name = component.binary_name();
        let refused = self.record.refused.get(name);
        if refused.is_some_and(|refused| refused.generation == generation) {
            // The fallback settings crash too. If they have only worked on another Kubernetes
            // version, run without extra settings.
            let kubernetes_version = self
                .kubernetes_version
                .map(|kubernetes_version| kubernetes_version.to_string());
            if self
                .record
                .ran
                .get(name)
                .is_some_and(|working| working.kubernetes != kubernetes_version)
            {
                self.record.ran.remove(name);
                self.changed.insert(component);
            }
            return;
        }
        let active_config = &entry.bundle.config;
        if !self.settings_have_worked(component, generation)
            && self.with_fallback_settings(active_config.clone(), component, generation)
                != *active_config
        {
            let log = crash_loop.log.clone();
            let refused = CrashingExtraSettings { generation, log };
            self.record.refused.insert(name.to_owned(), refused);
            self.changed.insert(component);
        }
    }

    fn settings_have_worked(&self, component: ComponentKind, generation: u64) -> bool {
        self.record.ran.get(component.binary_name())
            == Some(&WorkingExtraSettings::new(
                generation,
                self.kubernetes_version,
            ))
    }

    /// Returns the last config generation, other than `generation`, whose settings worked for the
    /// component.
    fn fallback_generation(
        &self,
        component: ComponentKind,
        generation: u64,
    ) -> Option<Arc<ConfigEntry>> {
        let working = self.record.ran.get(component.binary_name())?.generation;
        self.ledger
            .generation_or_newest(working)
            .ok()
            .filter(|_| working != generation)
    }

    fn with_fallback_settings(
        &self,
        config: MachineConfig,
        component: ComponentKind,
        generation: u64,
    ) -> MachineConfig {
        let fallback = self.fallback_generation(component, generation);
        config.with_component_extras_from(
            component,
            fallback.as_ref().map(|entry| &entry.bundle.config),
        )
    }
}

/// Creates and stores the first record. If the active config is from an earlier boot, an older
/// release already ran with it, so its settings count as working. On a new machine the record is
/// empty, and storing it keeps a power cut from making untested settings count as working.
fn create_initial_record(
    ledger: &Ledger,
    kubernetes_version: Option<KubernetesVersion>,
) -> ExtraSettingsHistory {
    let mut extras = ExtraSettingsHistory::default();
    let current = ledger.active_config().map(|entry| entry.generation.clone());
    if let Some(generation) = current.filter(|one| one.boot_id != boot_id()) {
        let working = WorkingExtraSettings::new(generation.number, kubernetes_version);
        let all = ComponentKind::ALL
            .map(|component| (component.binary_name().to_owned(), working.clone()));
        extras.ran = all.into();
    }
    store_record(ledger, &extras);
    extras
}

fn store_record(ledger: &Ledger, extras: &ExtraSettingsHistory) {
    if let Err(error) = ledger.store_extra_settings_history(extras) {
        tracing::warn!(
            "cannot store the record of which extra settings each component has run with successfully: {error}"
        );
    }
}

fn is_etcd_reachable(observed: &ObservedState) -> bool {
    observed.etcd.health == Probe::Seen(()) || observed.etcd.members.seen().is_some()
}

/// Returns the component's restart count, or `None` if the component is not healthy.
fn restarts_if_healthy(
    component: ComponentKind,
    observed: &ObservedState,
    stages: &[StageStatus],
) -> Option<u32> {
    let node_ready = observed.kube.node.seen().is_some_and(|node| node.ready);
    let (stage, healthy) = match component {
        ComponentKind::Containerd => (Stage::Runtime, node_ready),
        ComponentKind::Kubelet => (Stage::Kubelet, node_ready),
        ComponentKind::Etcd => (Stage::Etcd, observed.etcd.health == Probe::Seen(())),
        ComponentKind::ApiServer => (Stage::Api, observed.kube.api_server == Probe::Seen(())),
        ComponentKind::ControllerManager | ComponentKind::Scheduler => (
            Stage::Controllers,
            observed.kube.api_server == Probe::Seen(()),
        ),
    };
    let settled = |status: &StageStatus| {
        status.name == stage.as_str() && status.verdict == StageVerdict::Settled
    };
    if !healthy || !stages.iter().any(settled) {
        return None;
    }
    let unit = format!("{component}.service");
    let unit = observed.host.units.get(&unit).and_then(Probe::seen);
    let pod = observed.kube.static_pods.get(component.binary_name());
    unit.map(|unit| unit.restarts).or(pod.copied())
}

#[cfg(test)]
mod tests;
