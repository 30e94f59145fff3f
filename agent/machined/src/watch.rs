//! What has to be remembered between looks to say what is wrong.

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

/// A unit that stays up for this long is well: systemd starts them again after a second.
const UNIT_CALM: Duration = Duration::from_secs(60);

/// A container that does: kubelet waits up to five minutes.
const POD_CALM: Duration = Duration::from_secs(330);

/// A machine with something wrong is looked at this often, so that what is over
/// is said to be over.
const WRONG: Duration = Duration::from_secs(10);

/// How long a quotation of a unit's log is good for.
const QUOTE: Duration = Duration::from_secs(30);

/// The memory.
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
    /// `raised`: what was done to the clock at the start.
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

    /// Puts up what a look found wrong, and what is known already; returns who ends again and again.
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

    /// The longest pause until the next look.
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
            // While it starts again, its last result is not its last end's.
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
            // Clients of the API server end where none answers: that is its story.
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

    // Their word counts once they were started with this config.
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

    // Reading a log is a process, so it is read only where it has something to say.
    async fn said(&self, unit: &str, failed: bool, complete: bool) -> UnitLog {
        let log = if failed || !complete {
            self.journal.last(unit).await
        } else {
            Vec::new()
        };
        UnitLog { failed, log }
    }

    // Reading a log is a process; a loop's last lines are much the same each time.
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

    // A pod's silence counts while kubelet runs: without it etcd's absence is kubelet's.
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
