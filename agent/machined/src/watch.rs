//! Detects problems on the machine and reports them as conditions. Keeps the state that this needs
//! between reconcile passes, such as restart counts.

mod crashes;
mod detect;
mod devices;
mod kernel;
mod pod_network;
mod quote;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use machine_node::conditions::{Condition, ConditionSource};
use machine_node::host::journal::JournalReader;
use machine_node::host::{has_sysctl, is_module_loaded};
use machine_node::kube::pods;
use machine_node::ledger::{ConfigEntry, Ledger};
use machine_node::storage::host_paths::InMemoryHostPathDetector;
use machine_node::time::now_ms;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::ObservedState;
use machine_plan::reconcile::pod_network::pod_network_paths;

use crate::clock::{self, ClockAdjustment, ConfigAcceptanceTimes};
use crate::status::{ReconcilePass, StageStatus, StatusBoard};
use crashes::{CrashLoopDetector, RestartCount};
use detect::{ConditionInputs, ETCD_DOWN_GRACE_PERIOD, detect_conditions};
pub use detect::{CrashingComponent, low_space_message};
use kernel::{
    MODULES_LOAD_UNIT, RejectedKernelSetting, SYSCTL_UNIT, UnitResultAndLog,
    rejected_sysctls_and_modules,
};
use pod_network::PodNetworkMonitor;
use quote::crash_excerpt;

/// A crash-looping unit has recovered once it stays up for this long. systemd restarts a unit after
/// one second.
const UNIT_RECOVERY_TIME: Duration = Duration::from_secs(60);

/// The maximum pause between reconcile passes while a condition is active, so that the condition is
/// cleared soon after the problem ends.
const CONDITION_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long the excerpt of a crashing unit's log is cached.
const LOG_EXCERPT_TTL: Duration = Duration::from_secs(30);

/// Detects problems such as crash loops across reconcile passes, and reports them as conditions.
pub struct ConditionMonitor {
    journal: JournalReader,
    clock_adjustment: Option<ClockAdjustment>,
    started: Instant,
    crashes: CrashLoopDetector,
    crash_loops: Vec<CrashingComponent>,
    log_excerpts: BTreeMap<String, (Instant, Vec<String>)>,
    last_exits: BTreeMap<String, String>,
    etcd_down_since: Option<Instant>,
    endpoint_unreachable: bool,
    host_paths: InMemoryHostPathDetector,
    pod_network: PodNetworkMonitor,
}

impl ConditionMonitor {
    /// Creates the monitor. `clock_adjustment` is the change that the agent made to the clock at
    /// startup, if any.
    pub fn new(journal: JournalReader, clock_adjustment: Option<ClockAdjustment>) -> Self {
        Self {
            journal,
            clock_adjustment,
            started: Instant::now(),
            crashes: CrashLoopDetector::default(),
            crash_loops: Vec::new(),
            log_excerpts: BTreeMap::new(),
            last_exits: BTreeMap::new(),
            etcd_down_since: None,
            endpoint_unreachable: false,
            host_paths: InMemoryHostPathDetector::default(),
            pod_network: PodNetworkMonitor::default(),
        }
    }

    /// Publishes the conditions found in a reconcile pass, together with `other_conditions`.
    pub async fn update_conditions(
        &mut self,
        board: &StatusBoard,
        ledger: &Ledger,
        entry: &ConfigEntry,
        pass: &ReconcilePass,
        stages: &[StageStatus],
        other_conditions: Vec<Condition>,
    ) {
        let ReconcilePass {
            desired, observed, ..
        } = pass;
        self.endpoint_unreachable = observed.kube.endpoint_silence.is_some();
        let etcd_downtime = self.etcd_downtime(desired, observed);
        let rejected = self.rejected_kernel_settings(entry, observed).await;
        let (unreadable, unwritable) = (ledger.unreadable_files(), ledger.recheck_write_failure());
        let inputs = ConditionInputs {
            observed,
            stages,
            unreadable: &unreadable,
            unwritable: unwritable.as_ref(),
            crash_loops: &self.crash_loops,
            etcd_downtime,
            clock: &self.clock_evidence(ledger, entry),
            kubernetes_version_mismatch: ledger.kubernetes_version_mismatch(&entry.bundle.config),
            config: &entry.bundle.config,
            endpoint: &entry.bundle.config.control_plane_endpoint().to_string(),
            rejected_settings: &rejected,
            previous_conditions: &board.conditions(),
        };
        let mut found = detect_conditions(&inputs);
        found.extend(other_conditions);
        found.extend(self.host_paths.in_memory_path_conditions());
        if let Some(paths) = pod_network_paths(desired, observed, now_ms() / 1000) {
            self.pod_network
                .record_problems(&paths.problems, self.started.elapsed());
        }
        found.extend_from_slice(self.pod_network.conditions());
        board.set_conditions(ConditionSource::Reconciler, found);
    }

    /// Returns the longest that the reconciler may pause before the conditions must be checked
    /// again, if there is a limit.
    pub fn max_pause_before_condition_check(&self, conditions: &[Condition]) -> Option<Duration> {
        let etcd_deadline = self.etcd_down_since.map(|since| {
            let left = ETCD_DOWN_GRACE_PERIOD.saturating_sub(since.elapsed());
            left + Duration::from_millis(100)
        });
        let recheck = (self.endpoint_unreachable
            || self.pod_network.has_problems()
            || !conditions.is_empty())
        .then_some(CONDITION_RECHECK_INTERVAL);
        etcd_deadline.into_iter().chain(recheck).min()
    }

    /// Returns the units and static pods that are in a crash loop. The next call of
    /// [`Self::update_conditions`] reports them.
    pub async fn find_crash_loops(
        &mut self,
        desired: &DesiredState,
        observed: &ObservedState,
    ) -> &[CrashingComponent] {
        let now = self.started.elapsed();
        let mut loops = Vec::new();
        for (name, probe) in &observed.host.units {
            let Probe::Seen(unit) = probe else { continue };
            // While a unit is restarting, its result no longer describes its last exit, so remember
            // the last failure.
            if unit.result != "success" {
                let last_exit = format!("{} (status {})", unit.result, unit.exit_status);
                self.last_exits.insert(name.clone(), last_exit);
            }
            let seen = RestartCount {
                restarts: unit.restarts,
                up: unit.active_state == "active",
                recovery_time: UNIT_RECOVERY_TIME,
            };
            if let Some(crash_loop) = self
                .crashes
                .record_restarts_and_detect_loop(name, seen, now)
            {
                let excerpt = self.log_excerpt(name).await;
                let last_exit = self.last_exits.get(name).cloned();
                loops.push(CrashingComponent {
                    name: name.clone(),
                    restarts: crash_loop.restarts,
                    last_exit: Some(last_exit.unwrap_or_else(|| "unknown".to_owned())),
                    log: excerpt,
                });
            } else {
                self.log_excerpts.remove(name);
                if unit.restarts == 0 {
                    self.last_exits.remove(name);
                }
            }
        }
        for (name, crash_loop) in self.crashes.detect_static_pod_loops(&observed.kube, now) {
            let log = pods::last_log_lines(desired.pod_logs_dir(), name, &desired.hostname);
            loops.push(CrashingComponent {
                name: name.clone(),
                restarts: crash_loop.restarts,
                last_exit: None,
                log: crash_excerpt(&log),
            });
        }
        self.crash_loops = loops;
        &self.crash_loops
    }

    // A unit's result counts only once the unit has run with the current config.
    async fn rejected_kernel_settings(
        &self,
        entry: &ConfigEntry,
        observed: &ObservedState,
    ) -> Vec<RejectedKernelSetting> {
        let configured = |unit| {
            let seen = observed.host.units.get(unit).and_then(Probe::seen);
            seen.filter(|seen| seen.inputs.is_some())
        };
        let (Some(sysctl), Some(modules)) =
            (configured(SYSCTL_UNIT), configured(MODULES_LOAD_UNIT))
        else {
            return Vec::new();
        };
        let config = &entry.bundle.config;
        let loaded = config
            .kernel_modules()
            .iter()
            .all(|name| is_module_loaded(name));
        let sysctl = self
            .unit_log(SYSCTL_UNIT, sysctl.exit_status != 0, true)
            .await;
        let modules = self
            .unit_log(MODULES_LOAD_UNIT, modules.exit_status != 0, loaded)
            .await;
        let mut found = rejected_sysctls_and_modules(config, &sysctl, &modules, has_sysctl);
        let mut device_logs = <[UnitResultAndLog; 5]>::default();
        for (unit, log) in devices::HARDWARE_SETTINGS_UNITS
            .into_iter()
            .zip(&mut device_logs)
        {
            if let Some(seen) = configured(unit) {
                *log = self.unit_log(unit, seen.exit_status != 0, true).await;
            }
        }
        found.extend(devices::rejected_hardware_settings(config, &device_logs));
        found
    }

    // Reading the journal spawns a process, so it is read only if the unit failed or a setting is
    // missing.
    async fn unit_log(&self, unit: &str, failed: bool, complete: bool) -> UnitResultAndLog {
        let log = if failed || !complete {
            self.journal.last_lines(unit).await
        } else {
            Vec::new()
        };
        UnitResultAndLog { failed, log }
    }

    // Reading the journal spawns a process, and a crash loop logs much the same lines each time, so
    // the excerpt is cached.
    async fn log_excerpt(&mut self, unit: &str) -> Vec<String> {
        let fresh = |(at, excerpt): &&(Instant, Vec<String>)| {
            at.elapsed() < LOG_EXCERPT_TTL && !excerpt.is_empty()
        };
        if let Some((_, excerpt)) = self.log_excerpts.get(unit).filter(fresh) {
            return excerpt.clone();
        }
        let excerpt = crash_excerpt(&self.journal.last_lines(unit).await);
        let cached = (Instant::now(), excerpt.clone());
        self.log_excerpts.insert(unit.to_owned(), cached);
        excerpt
    }

    // Returns how long etcd has been down. For a static pod, this counts only while kubelet is
    // running; otherwise the problem is kubelet's.
    fn etcd_downtime(
        &mut self,
        desired: &DesiredState,
        observed: &ObservedState,
    ) -> Option<Duration> {
        let unit = observed
            .host
            .units
            .get("kubelet.service")
            .and_then(Probe::seen);
        let kubelet = unit.is_some_and(|unit| unit.active_state == "active");
        let configured = desired.etcd.start.as_ref().is_some_and(|file| {
            let seen = observed.host.files.get(&file.path);
            matches!(seen, Some(Probe::Seen(_)))
        });
        let should_run = configured && (desired.etcd.is_unit || kubelet);
        if !should_run || observed.etcd.health == Probe::Seen(()) {
            self.etcd_down_since = None;
            return None;
        }
        Some(
            self.etcd_down_since
                .get_or_insert_with(Instant::now)
                .elapsed(),
        )
    }

    fn clock_evidence(&self, ledger: &Ledger, entry: &ConfigEntry) -> clock::ClockCheckInputs {
        let secrets = entry.bundle.secrets.as_ref();
        let ca = secrets
            .and_then(|s| machine_pki::inspect_certificate(&s.machine_ca.issuing_certificate).ok());
        clock::ClockCheckInputs {
            now_ms: now_ms(),
            newest_config: ledger
                .generation_or_newest_if_zero(0)
                .ok()
                .map(|e| ConfigAcceptanceTimes::from_generation(&e.generation)),
            ca_validity: ca.map(|facts| (facts.not_before, facts.not_after)),
            adjustment: self.clock_adjustment,
            synchronized: machine_node::host::clock::is_synchronized(),
        }
    }
}
