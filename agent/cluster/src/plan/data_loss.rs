//! Blocks the steps that would cost a machine its installation, or the cluster its endpoint.

use super::MOVE_ENDPOINT_HINT;
use super::{Blocker, BlockerKind, ClusterState, Planner};
use crate::survey::Found;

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
                "boot the machine from its disk, or repair the disk and keep its data (docs/operations/reinstall.md); to give up its data, including any etcd data and local backups, add --erase-installation {name}"
            ),
        }
    }
}

impl Planner<'_> {
    /// Must run after the other checks, because it withdraws their advice to pass `--replace` or
    /// `--bootstrap`.
    pub(super) fn check_installations(&mut self) {
        let survey = self.survey;
        for machine in &survey.machines {
            let (name, Found::InstalledInInstaller { disks }) = (&machine.name, &machine.found)
            else {
                continue;
            };
            let may_have_cluster =
                machine.role.holds_ca_keys() && self.state != ClusterState::Running;
            let is_enrolled = machine.is_present() && self.has_step_for(name);
            if !is_enrolled && !may_have_cluster {
                continue;
            }
            let blocker = Blocker::already_installed(name, disks);
            if self.goal.erase_installation.contains(name) {
                self.plan.warnings.push(format!(
                    "{}; installing ERASES the disks that machine.install selects",
                    blocker.message
                ));
                continue;
            }
            self.plan.blockers.retain(|other| match other.kind {
                BlockerKind::ClusterLost | BlockerKind::NeedsBootstrap => !may_have_cluster,
                BlockerKind::NameTaken | BlockerKind::NamesUnknown => {
                    other.machine != blocker.machine
                }
                _ => true,
            });
            self.plan.blockers.push(blocker);
        }
    }

    pub(super) fn check_endpoint(&mut self) {
        let goal = self.goal;
        for name in &goal.removed_endpoints {
            if self.has_step_for(name) {
                let message = format!("cannot remove {name}: it is the Kubernetes API endpoint");
                self.block(
                    BlockerKind::EndpointRemoved,
                    Some(name.as_str()),
                    message,
                    MOVE_ENDPOINT_HINT,
                );
            }
        }
    }

    /// Nodes use an old endpoint until they reboot, so one run cannot both move and reset it.
    pub(super) fn check_previous_endpoint(&mut self) {
        let survey = self.survey;
        let in_use = survey.machines.iter().find_map(|user| {
            let name = user.configured()?.removed_endpoint.as_deref()?;
            let is_reset = survey.machine(name)?.configured().is_some() && self.has_step_for(name);
            (is_reset && !self.goal.removed_endpoints.contains(name)).then_some((name, &user.name))
        });
        if let Some((name, user)) = in_use {
            self.block(
                BlockerKind::EndpointRemoved,
                Some(name),
                format!("cannot remove {name}: {user} still uses it as the Kubernetes API endpoint"),
                "apply the new endpoint without state: removed, reboot all machines (docs/operations/endpoint.md), and then remove the machine",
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
