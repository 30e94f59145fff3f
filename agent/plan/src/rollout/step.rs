//! The kinds of step that a rollout consists of, and the order in which machines take them.
//!
//! Each kind has a preflight check, an action and a done condition. The done condition is
//! [`RolloutStep::status_on_machine`]. The other two are requests to the machine, which the leader sends for
//! [`Prepare`](super::RolloutEffect::Prepare) and [`Upgrade`](super::RolloutEffect::Upgrade).
//! Ordering, limits, gates, timeouts and health checks are the same for every kind.

use std::fmt;

use machine_config::Role;
use serde::{Deserialize, Serialize};

use super::configs::ConfigTrialState;
use super::extensions::{ExtensionStep, RolloutExtensions};
use super::observation::{MachineStatusReport, OperationInProgress};
use super::record::{MachineProgress, MachineUpgradeState, Rollout};
use super::rotation::RotationStep;
use crate::formats::os_version::OsVersion;
use crate::formats::stable_text::CONFIG_ROLLOUT_STEP;
use crate::upgrade::minor_versions::{MinorUpgrade, VersionedComponent};

/// One change that a rollout makes to every machine before it starts the next change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum RolloutStep {
    /// Reboots into an OS release. This is always the first step, and the record stores it as its
    /// `version` and `digest` instead of in its list of steps.
    #[serde(skip)]
    OsUpgrade(OsVersion),
    /// Moves etcd or a Kubernetes component to a newer minor version that the OS bundles.
    MinorUpgrade(MinorUpgrade),
    /// Carries out one pass of a rotation of CAs and keys. Such a rollout has no other kind of step.
    KeyRotation(RotationStep),
    /// Reboots the machines whose extensions differ from the rollout's.
    Extensions(ExtensionStep),
    /// Gives machines new configs in try mode. Such a rollout has no other step, and the record stores
    /// this step as its `config`.
    #[serde(skip)]
    Config,
}

/// Whether a step has taken effect on a machine, according to the machine's status report.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StepStatus {
    NotApplied,
    /// The machine has made the change, but is not ready for the given reason.
    Starting(String),
    Applied,
    /// The machine cannot take the step, for the given reason.
    Unsupported(String),
}

impl RolloutStep {
    /// Returns the lowest record format whose readers understand this kind of step. A new kind
    /// takes the next free number, so that older agents can still lead rollouts that lack it.
    pub(super) const fn min_record_format(self) -> u32 {
        match self {
            Self::OsUpgrade(_) => 1,
            Self::MinorUpgrade(_) => 2,
            Self::KeyRotation(_) => 3,
            Self::Extensions(_) => 4,
            Self::Config => super::configs::CONFIG_FORMAT,
        }
    }

    fn applies_to(self, role: Role) -> bool {
        match self {
            Self::OsUpgrade(_) | Self::KeyRotation(_) | Self::Extensions(_) | Self::Config => true,
            Self::MinorUpgrade(upgrade) => upgrade.part.runs_on_role(role),
        }
    }

    /// Whether the leader needs the release file to prepare a machine for this step.
    pub(super) const fn needs_release(self) -> bool {
        match self {
            Self::OsUpgrade(_) => true,
            Self::MinorUpgrade(_) | Self::KeyRotation(_) | Self::Extensions(_) | Self::Config => {
                false
            }
        }
    }

    /// Whether only the step's first machine must complete the stabilization period after its
    /// components restart. Every etcd member must complete that period, because each has its own data.
    pub(super) const fn observes_only_first_machine(self) -> bool {
        match self {
            Self::KeyRotation(_) => true,
            Self::MinorUpgrade(upgrade) => matches!(
                upgrade.part,
                VersionedComponent::ApiServer | VersionedComponent::Controllers
            ),
            Self::OsUpgrade(_) | Self::Extensions(_) | Self::Config => false,
        }
    }

    /// Returns why a prepared machine must be prepared again for this step, if it must.
    pub(super) fn reason_to_prepare_again(
        self,
        report: &MachineStatusReport,
        extensions: &RolloutExtensions,
    ) -> Option<&'static str> {
        match self {
            Self::OsUpgrade(version) => (report.inactive_version != Some(version))
                .then_some("the staged release is no longer in the machine's inactive slot"),
            Self::Extensions(_) => (!extensions.is_delivered_to(&report.extensions))
                .then_some("the machine no longer has the rollout's extensions"),
            Self::MinorUpgrade(_) | Self::KeyRotation(_) | Self::Config => None,
        }
    }

    /// Whether the operation that a machine is running counts as this step's action.
    pub(super) fn matches_operation(self, operation: &OperationInProgress) -> bool {
        match self {
            Self::OsUpgrade(_) => operation.is_upgrade,
            // kubelet changes its minor version with a drain and a reboot.
            Self::MinorUpgrade(upgrade) => {
                operation.is_upgrade || upgrade.part == VersionedComponent::Kubelet
            }
            Self::Extensions(_) => true,
            Self::KeyRotation(_) | Self::Config => false,
        }
    }

    /// Returns the name of the operation that this step's action starts, for messages.
    pub(super) const fn operation_name(self) -> &'static str {
        match self {
            Self::OsUpgrade(_) => "upgrade",
            Self::MinorUpgrade(_) | Self::Extensions(_) => "reboot",
            Self::KeyRotation(_) => "key rotation",
            Self::Config => "config change",
        }
    }

    /// Evaluates the step's done condition against a machine's status report.
    pub(super) fn status_on_machine(
        self,
        report: &MachineStatusReport,
        extensions: &RolloutExtensions,
    ) -> StepStatus {
        match self {
            Self::OsUpgrade(version) if report.running == version => StepStatus::Applied,
            Self::OsUpgrade(_) => StepStatus::NotApplied,
            Self::MinorUpgrade(upgrade) => minor_upgrade_status(upgrade, report),
            Self::KeyRotation(step) => step.status_on_machine(report),
            Self::Extensions(_) => extensions.status_on_machine(report),
            Self::Config => match report.config_trial.as_ref().map(|trial| trial.state) {
                Some(ConfigTrialState::Confirmed) => StepStatus::Applied,
                _ => StepStatus::NotApplied,
            },
        }
    }
}

/// A minor version upgrade is complete when the component itself reports the new minor version.
fn minor_upgrade_status(upgrade: MinorUpgrade, report: &MachineStatusReport) -> StepStatus {
    let Some(minors) = &report.minors else {
        return StepStatus::Unsupported(format!(
            "the agent of version {} does not support minor version upgrades",
            report.running
        ));
    };
    match minors.components.get(&upgrade.part) {
        Some(component) if component.desired < upgrade.minor => StepStatus::NotApplied,
        Some(component) if component.reported < Some(upgrade.minor) => {
            StepStatus::Starting(format!("{upgrade} is not responding yet after its upgrade"))
        }
        _ => StepStatus::Applied,
    }
}

impl fmt::Display for RolloutStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OsUpgrade(version) => write!(f, "version {version}"),
            Self::MinorUpgrade(upgrade) => upgrade.fmt(f),
            Self::KeyRotation(step) => step.fmt(f),
            Self::Extensions(_) => f.write_str("extensions"),
            Self::Config => f.write_str(CONFIG_ROLLOUT_STEP),
        }
    }
}

impl Rollout {
    /// Whether the rollout installs an OS release. If not, it only upgrades minor versions.
    pub fn installs_os_release(&self) -> bool {
        !self.releases().is_empty()
    }

    /// Whether a machine may have changed a minor version, which cannot be undone.
    pub fn has_started_minor_upgrade(&self) -> bool {
        let opened = self.steps.iter().take(self.opened);
        let is_affected = |machine: &MachineProgress| {
            machine.state.counts_against_max_unavailable()
                || machine.state == MachineUpgradeState::Failed
        };
        match opened
            .filter(|step| matches!(step, RolloutStep::MinorUpgrade(_)))
            .count()
        {
            0 => false,
            1 => !self.proved.is_empty() || self.machines.iter().any(is_affected),
            _ => true,
        }
    }

    /// Returns the step that the machine is working on, or has completed last.
    pub fn current_step(&self, machine: &MachineProgress) -> RolloutStep {
        if self.changes_configs() {
            return RolloutStep::Config;
        }
        let later_step = machine.step.checked_sub(1).and_then(|i| self.steps.get(i));
        later_step
            .copied()
            .unwrap_or(RolloutStep::OsUpgrade(self.version))
    }

    /// Returns a description of every step and the index of the current step. The list is empty if
    /// the rollout only installs an OS release.
    pub fn describe_steps(&self) -> (Vec<String>, usize) {
        if self.changes_configs() {
            return (vec![RolloutStep::Config.to_string()], 0);
        }
        let release = (self.installs_os_release() && !self.steps.is_empty())
            .then(|| RolloutStep::OsUpgrade(self.version).to_string());
        let all = release
            .into_iter()
            .chain(self.steps.iter().map(ToString::to_string));
        (
            all.collect(),
            self.opened
                .saturating_sub(usize::from(!self.installs_os_release())),
        )
    }

    /// Moves each finished machine to its next step, and opens the cluster's next step when no
    /// machine has work left. Unavailable workers delay the next step only in a key rotation.
    pub(super) fn advance_steps(&mut self) {
        loop {
            for entry in self
                .machines
                .iter_mut()
                .filter(|entry| entry.state == MachineUpgradeState::Done)
            {
                let mut open = self
                    .steps
                    .iter()
                    .zip(1..)
                    .take(self.opened)
                    .skip(entry.step);
                if let Some((_, step)) = open.find(|(step, _)| step.applies_to(entry.role)) {
                    entry.step = step;
                    entry.enter_state(MachineUpgradeState::Pending, "");
                }
            }
            if self.opened >= self.steps.len()
                || (self.rotates_keys()
                    && self.machines.iter().any(|entry| entry.state.is_queued()))
                || self.next_machine().is_some()
                || self.machines_being_upgraded().next().is_some()
            {
                return;
            }
            self.opened += 1;
            self.proved.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minor_upgrade_step_round_trips_as_json_with_part_and_minor_keys() {
        let upgrade = MinorUpgrade {
            part: VersionedComponent::Etcd,
            minor: 7,
        };
        let (step, stored) = (
            RolloutStep::MinorUpgrade(upgrade),
            r#"{"part":"etcd","minor":7}"#,
        );
        assert_eq!(serde_json::to_string(&step).unwrap(), stored);
        assert_eq!(serde_json::from_str::<RolloutStep>(stored).unwrap(), step);
    }
}
