//! Reverts a component's extra settings if they make it crash.
//!
//! If a component such as kubelet enters a crash loop after a config changes its extra settings, it
//! falls back to the last extra settings that worked. The rest of the config stays in effect.

use std::sync::Arc;
use std::time::{Duration, Instant};

use machine_config::{ComponentKind, KubernetesVersion, MachineConfig};
use machine_node::boot::boot_id;
use machine_node::conditions::{Condition, ConditionKind};
use machine_node::ledger::{ConfigEntry, Ledger};
use machine_plan::health::trial_rules::{TrialCheckResult, TrialTimeouts};
use machine_plan::reconcile::extra_settings::{ExtraSettingsHistory, LastGoodExtraSettings};
use machine_plan::reconcile::observed::{
    ComponentCrashLoop, ComponentUptime, ExtraSettingsTrialProgress, ObservedExtraSettings,
    ObservedState,
};
use machine_plan::reconcile::stages::advance_settings_trials;
use machine_plan::reconcile::verdict::ReconcilePlan;

use crate::watch::CrashingComponent;

/// Supplies the input of the `settings` stage, and applies the fallbacks that the stage records.
pub struct CrashingSettingsFallback {
    ledger: Arc<Ledger>,
    kubernetes_version: Option<KubernetesVersion>,
    /// The ledger's record at the end of the last reconcile pass.
    record: ExtraSettingsHistory,
    trials: ExtraSettingsTrialProgress,
    /// The zero point of the times in `trials`.
    started: Instant,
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
            trials: ExtraSettingsTrialProgress::default(),
            started: Instant::now(),
        }
    }

    /// Returns the components that do not use the extra settings of `generation`, because they
    /// crashed with them.
    pub fn components_in_fallback(&self, generation: u64) -> FallbackComponents {
        let is_in_fallback =
            |component: &ComponentKind| self.record.has_crashed_with(*component, generation);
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

    /// Returns a condition for each component that is configured with fallback settings.
    pub fn conditions_for_fallbacks(&self, entry: &ConfigEntry) -> Vec<Condition> {
        let number = entry.generation.number;
        let condition = |(component, fallback): (ComponentKind, Option<u64>)| {
            let fallback = match fallback {
                Some(working) => format!("with the extra settings of generation {working}"),
                None => "without extra settings".to_owned(),
            };
            let message = format!(
                "the component crashed repeatedly with the extra settings of config generation \
                 {number}, so the agent configures the component {fallback}"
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
        let waits = self.trials.uptimes.iter();
        let waits =
            waits.filter(|(component, up)| !self.settings_have_worked(**component, up.generation));
        let left = |up: &ComponentUptime| {
            TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS.time_until_decision(
                &TrialCheckResult::Passing,
                now.duration_since(self.started + up.since),
            )
        };
        waits.map(|(_, up)| left(up)).min()
    }

    /// Collects the input of the `settings` stage.
    pub fn observe_extra_settings(
        &self,
        entry: &ConfigEntry,
        loops: &[CrashingComponent],
        now: Instant,
    ) -> ObservedExtraSettings {
        let (config, generation) = (&entry.bundle.config, entry.generation.number);
        let crash_loop = |component: ComponentKind| {
            let crashing = loops.iter().find(|crashing| {
                crashing.name.trim_end_matches(".service") == component.binary_name()
            })?;
            let fallback = self.with_fallback_settings(config.clone(), component, generation);
            let crash_loop = ComponentCrashLoop {
                log: crashing.log.clone(),
                has_other_settings: fallback != *config,
            };
            Some((component, crash_loop))
        };
        ObservedExtraSettings {
            history: self.record.clone(),
            active: LastGoodExtraSettings::new(generation, self.kubernetes_version),
            crash_loops: ComponentKind::ALL
                .into_iter()
                .filter_map(crash_loop)
                .collect(),
            trials: self.trials.clone(),
            now: now.duration_since(self.started),
        }
    }

    /// Keeps the trials' progress for the next reconcile pass. Call this after the plan's actions
    /// have run. Returns whether the effective config has changed.
    pub fn finish_pass(&mut self, observed: &ObservedState, plan: &ReconcilePlan) -> bool {
        let Some(settings) = &observed.extra_settings else {
            return false;
        };
        let before = self.components_in_fallback(settings.active.generation);
        (_, self.trials) = advance_settings_trials(settings, observed, plan);
        self.record = self.ledger.extra_settings_history().unwrap_or_default();
        self.components_in_fallback(settings.active.generation) != before
    }

    fn settings_have_worked(&self, component: ComponentKind, generation: u64) -> bool {
        self.record.ran.get(component.binary_name())
            == Some(&LastGoodExtraSettings::new(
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
            .generation_or_newest_if_zero(working)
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
        // During a takeover, the extra settings hold the old cluster's token issuer, authorization
        // and admission. A component without them must not serve that cluster.
        let serves_cluster = matches!(
            component,
            ComponentKind::ApiServer | ComponentKind::ControllerManager | ComponentKind::Scheduler
        );
        if serves_cluster && fallback.is_none() && config.takeover().is_some() {
            return config;
        }
        config.with_component_extra_settings_from(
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
        let working = LastGoodExtraSettings::new(generation.number, kubernetes_version);
        let all = ComponentKind::ALL
            .map(|component| (component.binary_name().to_owned(), working.clone()));
        extras.ran = all.into();
    }
    ledger.store_extra_settings_history(&extras);
    extras
}

#[cfg(test)]
mod tests;
