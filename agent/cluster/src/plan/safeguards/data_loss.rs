//! Blocks the steps that would cost a machine its installation, or the cluster its endpoint.

use super::{Findings, Review};
use crate::plan::inputs::ClusterState;
use crate::plan::{Blocker, BlockerKind, MOVE_ENDPOINT_HINT};
use crate::survey::{Found, SurveyedMachine};

impl Blocker {
    /// Returns the refusal to install a machine on which `disks` have an installation.
    pub fn already_installed(name: &str, disks: &[String]) -> Self {
        Self {
            kind: BlockerKind::AlreadyInstalled,
            machine: Some(name.to_owned()),
            message: format!(
                "{name} runs from the installer image, but {}",
                disks.join(", and ")
            ),
            next: format!(
                "boot the machine from its disk, or repair the disk and keep its data \
                 (docs/operations/reinstall.md); to give up its data, including any etcd data and \
                 local backups, add --erase-installation {name}"
            ),
        }
    }
}

impl Review<'_> {
    pub(super) fn check_installations(&self, found: &mut Findings) {
        let survey = self.inputs.survey;
        for machine in &survey.machines {
            let (name, Found::InstalledInInstaller { disks }) = (&machine.name, &machine.found)
            else {
                continue;
            };
            let is_enrolled = machine.is_present() && self.has_step_for(name);
            if !is_enrolled && !self.may_have_cluster(machine) {
                continue;
            }
            let blocker = Blocker::already_installed(name, disks);
            if self.inputs.goal.erase_installation.contains(name) {
                found.warn(format!(
                    "{}; installing ERASES the disks that machine.install selects",
                    blocker.message
                ));
                continue;
            }
            found.blockers.push(blocker);
        }
    }

    /// Whether the machine's disks may hold the only copy of the cluster's data.
    pub(super) fn may_have_cluster(&self, machine: &SurveyedMachine) -> bool {
        machine.role.holds_ca_keys() && self.inputs.state != ClusterState::Running
    }

    pub(super) fn check_endpoint(&self, found: &mut Findings) {
        let goal = self.inputs.goal;
        for name in &goal.removed_endpoints {
            if self.has_step_for(name) {
                let message = format!("cannot remove {name}: it is the Kubernetes API endpoint");
                found.block(
                    BlockerKind::EndpointRemoved,
                    Some(name.as_str()),
                    message,
                    MOVE_ENDPOINT_HINT,
                );
            }
        }
    }

    /// Nodes use an old endpoint until they reboot, so one run cannot both move and reset it.
    pub(super) fn check_previous_endpoint(&self, found: &mut Findings) {
        let survey = self.inputs.survey;
        let in_use = survey.machines.iter().find_map(|user| {
            let name = user.configured()?.removed_endpoint.as_deref()?;
            let is_reset = survey.machine(name)?.configured().is_some() && self.has_step_for(name);
            (is_reset && !self.inputs.goal.removed_endpoints.contains(name))
                .then_some((name, &user.name))
        });
        if let Some((name, user)) = in_use {
            found.block(
                BlockerKind::EndpointRemoved,
                Some(name),
                format!(
                    "cannot remove {name}: {user} still uses it as the Kubernetes API endpoint"
                ),
                "apply the new endpoint without state: removed, reboot all machines \
                 (docs/operations/endpoint.md), and then remove the machine",
            );
        }
    }

    fn has_step_for(&self, name: &str) -> bool {
        self.plan
            .steps
            .iter()
            .any(|step| step.machine.as_deref() == Some(name))
    }
}
