//! Keeps secrets away from a machine that only claims a name.

use super::{Findings, Review};
use crate::plan::inputs::ClusterState;
use crate::plan::{Action, BlockerKind};
use crate::survey::Found;

impl Review<'_> {
    /// Refuses to enrol a machine under a name that the cluster already has, or may have. Otherwise
    /// a leaked enrolment bundle and the address would be enough to get that machine's secrets.
    pub(super) fn check_names(&self, found: &mut Findings) {
        if self.block_enrolments_with_rejected_secrets(found) {
            return;
        }
        let (survey, steps) = (self.inputs.survey, &self.plan.steps);
        let first_phase = steps.first().map(|step| step.phase);
        for step in steps.iter().filter(|step| step.action == Action::Enrol) {
            let Some(machine) = step.machine_in(survey) else {
                continue;
            };
            let name = machine.name.as_str();
            if self.inputs.goal.replace.contains(name) {
                continue;
            }
            let next = crate::command!(
                "if you have replaced or reset the machine, run machinectl apply --replace {}; otherwise find out who has its address",
                name
            );
            let members_error = survey
                .members
                .as_ref()
                .err()
                .filter(|_| machine.role.holds_ca_keys());
            if survey.node(name).is_some() || survey.member(name).is_some() {
                let message = format!(
                    "{name} is already a member of the cluster, but the machine at its address has no config"
                );
                found.block(BlockerKind::NameTaken, Some(name), message, &next);
            // An earlier phase may bring the API server up. The names are checked again after it.
            } else if let Some(why) = survey.nodes.as_ref().err().or(members_error)
                && self.inputs.state != ClusterState::New
                && first_phase == Some(step.phase)
            {
                let message = format!("cannot check whether the name {name} is in use: {why}");
                found.block(BlockerKind::NamesUnknown, Some(name), message, &next);
            }
        }
    }

    /// Blocks enrolments if a control plane fails authentication and no control plane passes it, as
    /// with secrets from before a rotation. Returns whether enrolments are blocked.
    fn block_enrolments_with_rejected_secrets(&self, found: &mut Findings) -> bool {
        let survey = self.inputs.survey;
        let mut control_planes = survey
            .machines
            .iter()
            .filter(|machine| machine.role.is_control_plane());
        let enrols = self
            .plan
            .steps
            .iter()
            .any(|step| step.action == Action::Enrol);
        if !enrols
            || control_planes
                .clone()
                .any(|machine| machine.configured().is_some())
        {
            return false;
        }
        let Some(machine) = control_planes.find(|machine| {
            machine.is_present() && matches!(machine.found, Found::Untrusted { .. })
        }) else {
            return false;
        };
        let name = machine.name.as_str();
        let message = format!(
            "cannot enrol machines: authentication with {name} failed, and no control plane accepts the secrets file"
        );
        let next = "use the newest secrets file, and check the control plane's address; if that machine no longer exists, set state: gone";
        found.block(BlockerKind::Untrusted, Some(name), message, next);
        true
    }
}
