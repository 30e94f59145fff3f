//! Simulates how a machine stages a release and runs an upgrade over time. Trial boots are
//! evaluated with the product's real timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_config::{Role, RotationScope};

use super::super::{
    MachineStatusReport, OperationInProgress, RequestOutcome, RotationProgress, RotationStep,
    TrialBootState,
};
use crate::extensions::ExtensionSet;
use crate::formats::os_version::OsVersion;
use crate::health::trial_rules::{TrialCheckResult, TrialResult, TrialTimeouts};
use crate::pki::key_rotation::RotationPass;
use crate::upgrade::minor_versions::{
    DesiredAndRunningMinor, MinorUpgrade, MinorVersionStatus, VersionedComponent,
};

/// A failure that a test injects into a simulated machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InjectedFailure {
    /// The new version fails its health checks.
    RollsBack,
    /// The machine does not come back after its reboot.
    NeverBoots,
    /// The new version passes its health checks, but the node never becomes Ready.
    NeverReady,
    /// A PodDisruptionBudget blocks the drain indefinitely.
    DrainBlocked,
    /// The new version rejects the machine's config.
    ConfigRejected,
    /// The API server never becomes ready with a new minor version.
    ApiServerNeverReady,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SimulatedState {
    Off {
        until: u64,
    },
    TrialBoot {
        since: u64,
    },
    /// The machine is running, and its node is Ready from time `from`.
    Up {
        from: u64,
    },
    Draining {
        until: u64,
    },
}

#[derive(Debug, Clone)]
pub(super) struct SimulatedMachine {
    pub name: String,
    pub role: Role,
    pub failure: Option<InjectedFailure>,
    pub state: SimulatedState,
    pub report: MachineStatusReport,
    /// How many seconds a reboot takes. The other steps take a fraction of this time.
    pub reboot_seconds: u64,
    /// Whether the next boot is a trial boot of the new version.
    pub trial_boot_pending: bool,
    /// Whether the machine counts as unavailable: its upgrade was requested, it is not healthy
    /// again, and the operator has not resumed the rollout past it.
    pub unavailable: bool,
    pub restarts: u32,
    /// The minor version upgrade in progress and the time at which the component responds. A
    /// kubelet responds after the next boot instead.
    pub minor_upgrade: Option<(MinorUpgrade, u64)>,
    /// The pass that the machine has entered in each scope, and the time from which its components
    /// run with the keys of that pass.
    pub passes: BTreeMap<RotationScope, (RotationPass, u64)>,
    /// The extensions to roll back to, from the request of a reboot with other extensions until the
    /// end of their trial.
    previous_extensions: Option<ExtensionSet>,
    /// The kubelet minor version that was requested together with the new OS version.
    kubelet_with_os: Option<u16>,
    /// Whether the machine's agent is too old to upgrade the kubelet together with the OS.
    pub ignores_kubelet_with_os: bool,
    /// The time that the machine waits for crashes after it restarts components.
    pub observation_seconds: u64,
    /// The time from which the component of the last minor version upgrade without a reboot responds.
    upgraded_component_at: Option<u64>,
}

pub(super) fn old_version() -> OsVersion {
    "1.1.0".parse().unwrap()
}

pub(super) fn new_version() -> OsVersion {
    "1.2.0".parse().unwrap()
}

const fn running_minor(minor: u16) -> DesiredAndRunningMinor {
    DesiredAndRunningMinor {
        desired: minor,
        reported: Some(minor),
    }
}

impl SimulatedMachine {
    pub fn new(name: String, role: Role, reboot_seconds: u64) -> Self {
        let parts = VersionedComponent::ALL
            .into_iter()
            .filter(|part| part.runs_on_role(role));
        let runs = |part| {
            (
                part,
                if part == VersionedComponent::Etcd {
                    running_minor(6)
                } else {
                    running_minor(35)
                },
            )
        };
        let report = MachineStatusReport {
            boot_id: "0".to_owned(),
            running: old_version(),
            supports_mixed_rollouts: true,
            reads_paged_records: true,
            minors: Some(MinorVersionStatus {
                components: parts.map(runs).collect(),
                ..MinorVersionStatus::default()
            }),
            ..MachineStatusReport::default()
        };
        Self {
            name,
            role,
            failure: None,
            state: SimulatedState::Up { from: 0 },
            report,
            reboot_seconds,
            trial_boot_pending: false,
            unavailable: false,
            restarts: 0,
            minor_upgrade: None,
            passes: BTreeMap::new(),
            previous_extensions: None,
            kubelet_with_os: None,
            ignores_kubelet_with_os: false,
            observation_seconds: 0,
            upgraded_component_at: None,
        }
    }

    pub fn is_on(&self) -> bool {
        !matches!(self.state, SimulatedState::Off { .. })
    }

    pub fn is_healthy(&self, now: u64) -> bool {
        matches!(self.state, SimulatedState::Up { from } if from <= now)
    }

    pub fn query_status(&self, now: u64) -> Result<MachineStatusReport, String> {
        let mut report = self.report.clone();
        let progress = |&(pass, from): &(RotationPass, u64)| RotationProgress {
            pass,
            pending: (from > now).then(|| "etcd has not restarted".to_owned()),
        };
        let passes = self.passes.iter();
        report.rotation = Some(passes.map(|(scope, one)| (*scope, progress(one))).collect());
        match self.state {
            SimulatedState::Off { .. } => return Err("no route to host".to_owned()),
            SimulatedState::TrialBoot { .. } if self.previous_extensions.is_some() => {
                report.extensions.on_trial = true;
            }
            SimulatedState::TrialBoot { .. } => {
                report.trial = TrialBootState::InProgress(String::new())
            }
            SimulatedState::Up { from } => {
                let restart = self.passes.get(&RotationScope::Kubernetes);
                let restart = restart.map(|(_, at)| *at).or(self.upgraded_component_at);
                let is_recent =
                    |at: u64| (at..at.saturating_add(self.observation_seconds)).contains(&now);
                report.is_only_observing = from <= now && restart.is_some_and(is_recent);
                report.not_ready = (from > now || report.is_only_observing)
                    .then(|| "the node is not Ready".to_owned())
            }
            SimulatedState::Draining { until } => {
                // One pod leaves every 15 minutes during a drain's last three hours.
                let left = (until.saturating_sub(now) / 900).min(12) + 1;
                let progress = format!(
                    "drain, {left} pod left; the disruption budget web needs 2 healthy pods"
                );
                report.operation = Some(OperationInProgress {
                    id: "upgrade-1".to_owned(),
                    is_upgrade: true,
                    progress,
                });
            }
        }
        Ok(report)
    }

    pub fn prepare(&mut self, generation: u64, builds: &ExtensionSet) -> RequestOutcome {
        if self.is_on() {
            let extensions = &mut self.report.extensions;
            let wanted = builds
                .0
                .clone()
                .into_iter()
                .filter(|(name, _)| extensions.wanted.contains(name));
            extensions.next.0.extend(wanted);
        }
        match self.state {
            _ if self.failure == Some(InjectedFailure::ConfigRejected) => RequestOutcome::Refused(
                "version 1.2.0 does not accept this machine's config".to_owned(),
            ),
            SimulatedState::Up { .. } if self.report.running != new_version() => {
                self.report.inactive_version = Some(new_version());
                RequestOutcome::Prepared(generation)
            }
            SimulatedState::Up { .. } => RequestOutcome::Prepared(generation),
            _ => RequestOutcome::TransientFailure(
                "the connection to the machine was lost".to_owned(),
            ),
        }
    }

    pub fn upgrade(&mut self, now: u64, kubelet: Option<u16>) -> RequestOutcome {
        if !matches!(self.state, SimulatedState::Up { .. })
            || self.report.inactive_version != Some(new_version())
        {
            return RequestOutcome::TransientFailure(
                "the machine is not ready to upgrade".to_owned(),
            );
        }
        self.kubelet_with_os = kubelet.filter(|_| !self.ignores_kubelet_with_os);
        let drain_seconds = if self.failure == Some(InjectedFailure::DrainBlocked) {
            660
        } else {
            self.reboot_seconds / 3
        };
        (self.state, self.unavailable) = (
            SimulatedState::Draining {
                until: now + drain_seconds,
            },
            true,
        );
        RequestOutcome::Accepted
    }

    pub fn reboot_with_next_extensions(&mut self, now: u64) -> RequestOutcome {
        let extensions = &self.report.extensions;
        if !matches!(self.state, SimulatedState::Up { .. }) || extensions.next == extensions.active
        {
            return RequestOutcome::TransientFailure(
                "the machine has no other extensions to boot".to_owned(),
            );
        }
        self.previous_extensions = Some(extensions.active.clone());
        let until = now + self.reboot_seconds / 3;
        (self.state, self.unavailable) = (SimulatedState::Draining { until }, true);
        RequestOutcome::Accepted
    }

    /// Whether the machine's components run with the keys of this pass or of a later pass.
    pub fn has_completed(&self, scope: RotationScope, pass: RotationPass, now: u64) -> bool {
        let (entered, from) = self
            .passes
            .get(&scope)
            .copied()
            .unwrap_or((RotationPass::Staged, 0));
        entered > pass || (entered == pass && from <= now)
    }

    /// Enters a pass without checking any approval, as a worker does. The machine stays healthy while
    /// its components still run with the keys of the previous pass.
    pub fn enter_pass(&mut self, step: RotationStep, now: u64) -> RequestOutcome {
        if !self.is_on() {
            return RequestOutcome::TransientFailure("no route to host".to_owned());
        }
        let entered = self
            .passes
            .entry(step.scope)
            .or_insert((RotationPass::Staged, 0));
        if entered.0 < step.pass.previous() {
            return RequestOutcome::Refused("the request skips a pass".to_owned());
        }
        if entered.0 < step.pass {
            *entered = (step.pass, now + self.reboot_seconds / 2);
        }
        RequestOutcome::Accepted
    }

    pub fn minor(&self, part: VersionedComponent) -> Option<u16> {
        Some(self.report.minors.as_ref()?.components.get(&part)?.desired)
    }

    fn set_minors(&mut self, part: VersionedComponent, runs: DesiredAndRunningMinor) {
        self.report
            .minors
            .as_mut()
            .unwrap()
            .components
            .insert(part, runs);
    }

    pub fn upgrade_minor(&mut self, upgrade: MinorUpgrade, now: u64) -> RequestOutcome {
        if !self.is_healthy(now) {
            return RequestOutcome::TransientFailure("the machine is not healthy".to_owned());
        }
        let until = now + self.reboot_seconds / 3;
        (self.minor_upgrade, self.unavailable) = (Some((upgrade, until)), true);
        self.report.minors.as_mut().unwrap().rollback_reason = None;
        if upgrade.part == VersionedComponent::Kubelet {
            self.state = SimulatedState::Draining { until };
        } else {
            self.state = SimulatedState::Up { from: until };
            self.upgraded_component_at = Some(until);
            self.set_minors(
                upgrade.part,
                DesiredAndRunningMinor {
                    desired: upgrade.minor,
                    reported: None,
                },
            );
        }
        RequestOutcome::Accepted
    }

    fn finish_minor_upgrade(&mut self, upgrade: MinorUpgrade) {
        let fails = self.failure == Some(InjectedFailure::ApiServerNeverReady)
            && upgrade.part == VersionedComponent::ApiServer;
        self.set_minors(
            upgrade.part,
            running_minor(upgrade.minor - u16::from(fails)),
        );
        self.report.minors.as_mut().unwrap().rollback_reason =
            fails.then(|| "the API server is not listening".to_owned());
        self.minor_upgrade = None;
    }

    pub fn cancel_drain(&mut self, now: u64, reason: &str) {
        if matches!(self.state, SimulatedState::Draining { .. }) {
            (self.state, self.report.cancel_reason) =
                (SimulatedState::Up { from: now }, Some(reason.to_owned()));
        }
    }

    pub fn cut_power(&mut self, until: u64) {
        self.trial_boot_pending |= matches!(self.state, SimulatedState::TrialBoot { .. });
        self.state = match self.state {
            SimulatedState::Off { until: off_until } => SimulatedState::Off {
                until: until.max(off_until),
            },
            _ => SimulatedState::Off { until },
        };
    }

    /// Advances the machine to time `now`. `peer_responds` is whether a control plane that
    /// responded before the upgrade still responds.
    pub fn advance(&mut self, now: u64, peer_responds: bool) {
        if let Some((upgrade, _)) = self.minor_upgrade.filter(|(upgrade, until)| {
            upgrade.part != VersionedComponent::Kubelet && *until <= now && self.is_on()
        }) {
            self.finish_minor_upgrade(upgrade);
        }
        match self.state {
            SimulatedState::Draining { until }
                if until <= now && self.failure == Some(InjectedFailure::DrainBlocked) =>
            {
                self.cancel_drain(now, "the disruption budget web needs 2 healthy pods");
            }
            SimulatedState::Draining { until } if until <= now => {
                let until = if self.failure == Some(InjectedFailure::NeverBoots) {
                    u64::MAX
                } else {
                    now + self.reboot_seconds
                };
                (self.state, self.trial_boot_pending) =
                    (SimulatedState::Off { until }, self.minor_upgrade.is_none());
                self.restarts += 1;
            }
            SimulatedState::Off { until } if until <= now => self.boot(now),
            SimulatedState::TrialBoot { since } => {
                self.run_health_checks(now, now - since, peer_responds)
            }
            _ => self.unavailable &= !self.is_healthy(now),
        }
    }

    fn boot(&mut self, now: u64) {
        (self.report.boot_id, self.report.cancel_reason) = (now.to_string(), None);
        self.state = self.state_after_boot(now);
        if let Some((upgrade, _)) = self.minor_upgrade {
            self.finish_minor_upgrade(upgrade);
        }
        if std::mem::take(&mut self.trial_boot_pending) {
            (self.report.running, self.report.inactive_version) =
                (new_version(), Some(old_version()));
            self.report.extensions.active = self.report.extensions.next.clone();
            self.state = SimulatedState::TrialBoot { since: now };
            if let Some(minor) = self.kubelet_with_os {
                self.set_minors(VersionedComponent::Kubelet, running_minor(minor));
            }
        }
    }

    fn state_after_boot(&self, now: u64) -> SimulatedState {
        let never = self.failure == Some(InjectedFailure::NeverReady)
            && self.report.running == new_version();
        SimulatedState::Up {
            from: if never {
                u64::MAX
            } else {
                now + self.reboot_seconds / 4
            },
        }
    }

    fn run_health_checks(&mut self, now: u64, elapsed: u64, peer_responds: bool) {
        let evidence = match () {
            () if self.failure == Some(InjectedFailure::RollsBack) || elapsed < 20 => {
                TrialCheckResult::Failing("kubelet.service is not running".to_owned())
            }
            () if !peer_responds => {
                TrialCheckResult::NoResponse("no other control plane is responding".to_owned())
            }
            () => TrialCheckResult::Passing,
        };
        match TrialTimeouts::OS_UPGRADE_TIMEOUTS
            .result_if_decided(&evidence, Duration::from_secs(elapsed))
        {
            None => {}
            Some(TrialResult::Healthy) => {
                (self.previous_extensions, self.report.extensions.failed) = (None, None);
                (self.state, self.report.trial) =
                    (self.state_after_boot(now), TrialBootState::Finished)
            }
            Some(TrialResult::Unhealthy(reason) | TrialResult::Inconclusive(reason)) => {
                if let Some(previous) = self.previous_extensions.take() {
                    let extensions = &mut self.report.extensions;
                    extensions.failed =
                        Some((std::mem::replace(&mut extensions.active, previous), reason));
                    self.state = SimulatedState::Off {
                        until: now + self.reboot_seconds,
                    };
                    return;
                }
                (self.report.running, self.report.inactive_version) =
                    (old_version(), Some(new_version()));
                if self.kubelet_with_os.is_some() {
                    self.set_minors(VersionedComponent::Kubelet, running_minor(35));
                }
                (self.state, self.report.trial) = (
                    SimulatedState::Off {
                        until: now + self.reboot_seconds,
                    },
                    TrialBootState::RolledBack(new_version(), reason),
                );
            }
        }
    }
}
