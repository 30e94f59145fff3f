//! Blocks downgrades, and rollouts that cannot upgrade the right machines.

use machine_config::Architecture;

use super::{Findings, Review};
use crate::plan::BlockerKind;
use crate::survey::ConfiguredMachine;

impl Review<'_> {
    pub(super) fn check_downgrade(&self, found: &mut Findings) {
        let mut machines = self.inputs.rollout_machines();
        let downgrade =
            machines.find_map(|(name, machine)| Some((name, self.newer_version(machine)?)));
        if let Some((name, (version, field))) = downgrade {
            let message = format!(
                "{name} runs {version}, which is newer than the file's, and apply does not downgrade"
            );
            let next = format!("set {field} to the version that the cluster runs");
            found.block(BlockerKind::Downgrade, Some(name), message, &next);
        }
    }

    /// Returns a version of the machine that is newer than the file's, and the file's field for it.
    fn newer_version(&self, machine: &ConfiguredMachine) -> Option<(String, &'static str)> {
        let goal = self.inputs.goal;
        if let Some((running, wanted)) = machine.etcd_minor.zip(goal.etcd_minor)
            && running > wanted
        {
            return Some((format!("etcd 3.{running}"), "rollout.etcd"));
        }
        if let Some((_, highest)) = machine.kubernetes_minors
            && highest > goal.kubernetes_minor
        {
            return Some((
                format!("Kubernetes v1.{highest}"),
                "cluster.kubernetesVersion",
            ));
        }
        let (running, wanted) = machine.os_version.zip(goal.release)?;
        (running > wanted).then(|| (format!("version {running}"), "release"))
    }

    /// Refuses the rollout if a machine that it must upgrade has no release for its architecture.
    pub(super) fn check_release_architectures(&self, found: &mut Findings) {
        let goal = self.inputs.goal;
        let release = goal.release.zip(goal.release_architectures.as_ref());
        let Some((version, available)) = release.filter(|_| self.draft.plan.rollout.is_some())
        else {
            return;
        };
        let missing = self.inputs.rollout_machines().find_map(|(name, machine)| {
            let own = machine.architecture.own;
            (machine.os_version? < version && !available.contains(&own)).then_some((name, own))
        });
        if let Some((name, own)) = missing {
            let message = format!(
                "{name} is {own}, but the cluster file has a release only for {}",
                Architecture::join(available.iter().copied())
            );
            let next = format!("add the release for {own} to release.files");
            found.block(BlockerKind::MissingRelease, Some(name), message, &next);
        }
    }

    /// A rollout cannot leave out a control plane.
    pub(super) fn check_unlisted_control_planes(&self, found: &mut Findings) {
        if self.draft.plan.rollout.is_none() {
            return;
        }
        for node in self
            .inputs
            .nodes_outside_rollout()
            .filter(|node| node.control_plane)
        {
            let message = format!(
                "a rollout would upgrade the control plane {}, which the file does not name",
                node.name
            );
            let next = "add the machine to the cluster file";
            found.block(
                BlockerKind::UnlistedControlPlane,
                Some(&node.name),
                message,
                next,
            );
        }
    }
}
