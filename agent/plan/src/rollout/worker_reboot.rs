//! Gives each worker a new OS version and a new kubelet minor version in one drain and reboot.
//!
//! A kubelet must not be newer than any API server. Workers therefore stage the release at the start
//! of the rollout, but boot it only in the last step, the kubelet step (docs/decisions/0025).

use super::{MachineProgress, MachineUpgradeState, Rollout, RolloutStep};
use crate::upgrade::minor_versions::{MinorUpgrade, VersionedComponent};

impl Rollout {
    /// Returns the rollout's kubelet upgrade, which is always the last step.
    pub(super) fn kubelet_upgrade(&self) -> Option<MinorUpgrade> {
        match self.steps.last()? {
            RolloutStep::MinorUpgrade(upgrade) if upgrade.part == VersionedComponent::Kubelet => {
                Some(*upgrade)
            }
            _ => None,
        }
    }

    /// Whether the machine is a worker whose OS upgrade may not start yet.
    pub(super) fn waits_for_kubelet_step(&self, machine: &MachineProgress) -> bool {
        self.workers_reboot_once && is_worker_in_os_step(machine) && !self.is_in_last_step()
    }

    /// Returns the kubelet minor version to request together with the machine's OS upgrade. A worker
    /// whose agent ignores the request reboots a second time, in the kubelet step.
    pub fn kubelet_minor_with_os(&self, machine: &MachineProgress) -> Option<u16> {
        self.kubelet_upgrade()
            .filter(|_| is_worker_in_os_step(machine) && self.is_in_last_step())
            .map(|upgrade| upgrade.minor)
    }

    /// Returns the note to show beside a machine.
    pub fn machine_note(&self, machine: &MachineProgress) -> String {
        let is_staged = matches!(machine.state, MachineUpgradeState::Prepared { .. })
            && machine.note.is_empty()
            && self.workers_reboot_once
            && is_worker_in_os_step(machine)
            && !self.phase.has_ended();
        match self.kubelet_upgrade().filter(|_| is_staged) {
            Some(upgrade) => format!(
                "reboots after the control planes, into version {} with {upgrade}",
                self.version
            ),
            None => machine.note.clone(),
        }
    }

    const fn is_in_last_step(&self) -> bool {
        self.opened >= self.steps.len()
    }
}

fn is_worker_in_os_step(machine: &MachineProgress) -> bool {
    machine.is_worker() && machine.step == 0
}
