//! Detects problems on the machine and reports them as conditions. Keeps the state that this needs
//! between reconcile passes, such as restart counts.

mod crashes;
mod devices;
mod kernel;
mod look;
mod quote;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use machine_node::conditions::{Condition, Source};
use machine_node::host::journal::Journal;
use machine_node::host::{has_module, has_parameter};
use machine_node::kube::pods;
use machine_node::ledger::{Entry, Ledger};
use machine_node::storage::host_paths::HostPathCheck;
use machine_node::time::now_ms;
use machine_plan::desired::Desired;
use machine_plan::observed::{Observed, Probe};
use machine_plan::render::CONTROLLERS;

use crate::clock::{self, Accepted, Raised};
use crate::status::{Board, Intermediates, StageStatus};
use crashes::{Crashes, RestartCount};
use kernel::{KernelRefusal, MODULES, SYSCTL, UnitLog, refused};
use look::{ETCD_SILENCE, Look, of};
pub use look::{Looping, short_of};
use quote::quoted;

/// A crash-looping unit has recovered once it stays up for this long. systemd restarts a unit after
/// one second.
const UNIT_CALM: Duration = Duration::from_secs(60);

/// A crash-looping static pod has recovered once it stays up for this long. kubelet's restart
/// backoff is up to five minutes.
const POD_CALM: Duration = Duration::from_secs(330);

/// The maximum pause between reconcile passes while a condition is active, so that the condition is
/// cleared soon after the problem ends.
const WRONG: Duration = Duration::from_secs(10);

/// How long the excerpt of a crashing unit's log is cached.
const QUOTE: Duration = Duration::from_secs(30);

/// Detects problems such as crash loops across reconcile passes, and reports them as conditions.
pub struct Watch {
    journal: Journal,
    raised: Option<Raised>,
    begun: Instant,
    crashes: Crashes,
    quotes: BTreeMap<String, (Instant, Vec<String>)>,
    ends: BTreeMap<String, String>,
    etcd_silent: Option<Instant>,
    endpoint_silent: bool,
    host_paths: HostPathCheck,
}

impl Watch {
    /// Creates the monitor. `clock_adjustment` is the change that the agent made to the clock at
    /// startup, if any.
    pub fn new(journal: Journal, raised: Option<Raised>) -> Self {
        Self {
            journal,
            raised,
            begun: Instant::now(),
            crashes: Crashes::default(),
            quotes: BTreeMap::new(),
            ends: BTreeMap::new(),
            etcd_silent: None,
            endpoint_silent: false,
            host_paths: HostPathCheck::default(),
        }
    }

    /// Publishes the conditions found in a reconcile pass, together with the `known` ones. Returns
    /// the units and static pods that are in a crash loop.
    pub async fn tell(
        &mut self,
        board: &Board,
        ledger: &Ledger,
        entry: &Entry,
        pass: &Intermediates,
        stages: &[StageStatus],
        known: Vec<Condition>,
    ) -> Vec<Looping> {
        let Intermediates {
            desired, observed, ..
        } = pass;
        self.endpoint_silent = observed.kube.endpoint_silence.is_some();
        let loops = self.loops(desired, observed).await;
        let refused = self.refused(entry, observed).await;
        let (unreadable, unwritable) = (ledger.unreadable(), ledger.unwritable());
        let look = Look {
            observed,
            stages,
            unreadable: &unreadable,
            unwritable: unwritable.as_ref(),
            loops: &loops,
            etcd_silent: self.etcd_silent(desired, observed),
            clock: &self.clock(ledger, entry),
            misfit: ledger.misfit(&entry.bundle.config),
            config: &entry.bundle.config,
            endpoint: &entry.bundle.config.control_plane_endpoint().to_string(),
            refused: &refused,
            before: &board.conditions(),
        };
        let mut found = of(&look);
        found.extend(known);
        found.extend(self.host_paths.conditions());
        board.set_conditions(Source::Look, found);
        loops
    }

    /// Returns the longest that the reconciler may pause before the conditions must be checked
    /// again, if there is a limit.
    pub fn pause(&self, conditions: &[Condition]) -> Option<Duration> {
        let waits = self.etcd_silent.map(|since| {
            let left = ETCD_SILENCE.saturating_sub(since.elapsed());
            left + Duration::from_millis(100)
        });
        let wrong = (self.endpoint_silent || !conditions.is_empty()).then_some(WRONG);
        waits.into_iter().chain(wrong).min()
    }

    async fn loops(&mut self, desired: &Desired, observed: &Observed) -> Vec<Looping> {
        let now = self.begun.elapsed();
        let (mut loops, mut pods) = (Vec::new(), Vec::new());
        for (name, probe) in &observed.host.units {
            let Probe::Seen(unit) = probe else { continue };
            // While a unit is restarting, its result no longer describes its last exit, so remember
            // the last failure.
            if unit.result != "success" {
                let end = format!("{} (status {})", unit.result, unit.exit_status);
                self.ends.insert(name.clone(), end);
            }
            let seen = RestartCount {
                restarts: unit.restarts,
                up: unit.active_state == "active",
                calm: UNIT_CALM,
            };
            if let Some(running) = self.crashes.note(name, seen, now) {
                let quote = self.quote(name).await;
                let end = self.ends.get(name).cloned();
                loops.push(Looping {
                    name: name.clone(),
                    restarts: running.restarts,
                    end: Some(end.unwrap_or_else(|| "unknown".to_owned())),
                    log: quote,
                });
            } else {
                self.quotes.remove(name);
                if unit.restarts == 0 {
                    self.ends.remove(name);
                }
            }
        }
        for (name, restarts) in &observed.kube.static_pods {
            // The controllers crash whenever the API server is down. That is reported as the API
            // server's problem.
            if observed.kube.api_server != Probe::Seen(())
                && CONTROLLERS.iter().any(|(own, _)| own == name)
            {
                self.crashes.forget(name);
                continue;
            }
            let seen = RestartCount {
                restarts: *restarts,
                up: true,
                calm: POD_CALM,
            };
            if let Some(running) = self.crashes.note(name, seen, now) {
                pods.push((name, running));
            }
        }
        for (name, running) in pods {
            let log = pods::last_lines(desired.pod_logs(), name, &desired.hostname);
            loops.push(Looping {
                name: name.clone(),
                restarts: running.restarts,
                end: None,
                log: quoted(&log),
            });
        }
        loops
    }

    // A unit's result counts only once the unit has run with the current config.
    async fn refused(&self, entry: &Entry, observed: &Observed) -> Vec<KernelRefusal> {
        let told = |unit| {
            let seen = observed.host.units.get(unit).and_then(Probe::seen);
            seen.filter(|seen| seen.inputs.is_some())
        };
        let (Some(sysctl), Some(modules)) = (told(SYSCTL), told(MODULES)) else {
            return Vec::new();
        };
        let config = &entry.bundle.config;
        let loaded = config.kernel_modules().iter().all(|name| has_module(name));
        let sysctl = self.said(SYSCTL, sysctl.exit_status != 0, true).await;
        let modules = self.said(MODULES, modules.exit_status != 0, loaded).await;
        let mut found = refused(config, &sysctl, &modules, has_parameter);
        let mut of_devices = <[UnitLog; 4]>::default();
        for (unit, log) in devices::UNITS.into_iter().zip(&mut of_devices) {
            if let Some(seen) = told(unit) {
                *log = self.said(unit, seen.exit_status != 0, true).await;
            }
        }
        found.extend(devices::refused(config, &of_devices));
        found
    }

    // Reading the journal spawns a process, so it is read only if the unit failed or a setting is
    // missing.
    async fn said(&self, unit: &str, failed: bool, complete: bool) -> UnitLog {
        let log = if failed || !complete {
            self.journal.last(unit).await
        } else {
            Vec::new()
        };
        UnitLog { failed, log }
    }

    // Reading the journal spawns a process, and a crash loop logs much the same lines each time, so
    // the excerpt is cached.
    async fn quote(&mut self, unit: &str) -> Vec<String> {
        let fresh =
            |(at, quote): &&(Instant, Vec<String>)| at.elapsed() < QUOTE && !quote.is_empty();
        if let Some((_, quote)) = self.quotes.get(unit).filter(fresh) {
            return quote.clone();
        }
        let quote = quoted(&self.journal.last(unit).await);
        let kept = (Instant::now(), quote.clone());
        self.quotes.insert(unit.to_owned(), kept);
        quote
    }

    // Returns how long etcd has been down. For a static pod, this counts only while kubelet is
    // running; otherwise the problem is kubelet's.
    fn etcd_silent(&mut self, desired: &Desired, observed: &Observed) -> Option<Duration> {
        let unit = observed
            .host
            .units
            .get("kubelet.service")
            .and_then(Probe::seen);
        let kubelet = unit.is_some_and(|unit| unit.active_state == "active");
        let told = desired.etcd.start.as_ref().is_some_and(|file| {
            let seen = observed.host.files.get(&file.path);
            matches!(seen, Some(Probe::Seen(_)))
        });
        let should = told && (desired.etcd.is_unit || kubelet);
        if !should || observed.etcd.health == Probe::Seen(()) {
            self.etcd_silent = None;
            return None;
        }
        Some(self.etcd_silent.get_or_insert_with(Instant::now).elapsed())
    }

    fn clock(&self, ledger: &Ledger, entry: &Entry) -> clock::View {
        let secrets = entry.bundle.secrets.as_ref();
        let authority = secrets.and_then(|s| machine_pki::inspect(&s.machine_ca.certificate).ok());
        clock::View {
            now_ms: now_ms(),
            newest: ledger.get(0).ok().map(|e| Accepted::of(&e.generation)),
            authority: authority.map(|facts| (facts.not_before, facts.not_after)),
            raised: self.raised,
            synchronized: machine_node::host::clock::synchronized(),
        }
    }
}
