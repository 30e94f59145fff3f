//! Keeps a change that may have broken one machine away from the other machines.

use std::collections::BTreeSet;

use machine_config::Role;

use super::{Action, Phase, Planner, Step, Survey, SurveyedMachine};
use crate::survey::ConfigDifference;

/// The config sections that have no effect in a worker's config.
const CONTROL_PLANE_SECTIONS: [&str; 7] = [
    "charts",
    "cluster.apiServer",
    "cluster.controllerManager",
    "cluster.scheduler",
    "cluster.etcd",
    "cluster.extraManifests",
    "cluster.networkAddon.manifests",
];

impl Planner<'_> {
    /// Whether the machine is a worker that has none of the changes for control planes and etcd
    /// machines. Those changes cannot have broken the worker, and may repair it.
    pub(super) fn follows_control_planes(&self, machine: &SurveyedMachine) -> bool {
        machine.role == Role::Worker
            && !self
                .survey
                .machines
                .iter()
                .filter(|other| other.role != Role::Worker)
                .filter_map(SurveyedMachine::difference)
                .any(|update| may_have_change(machine, update))
    }

    /// Leaves out the changes to workers while a selected worker that has joined is unreachable.
    pub(super) fn hold_workers(&mut self) {
        let survey = self.survey;
        let Some(lost) = self.selected().into_iter().find(|machine| {
            machine.role == Role::Worker
                && machine.is_present()
                && machine.contact_error().is_some()
                && (survey.nodes.is_err() || survey.node(&machine.name).is_some())
        }) else {
            return;
        };
        let (mut workers, count) = (worker_names(survey), self.plan.steps.len());
        // A change to an unhealthy worker may be the correction.
        workers.retain(|name| {
            survey
                .machine(name)
                .and_then(SurveyedMachine::configured)
                .is_none_or(|found| found.is_healthy)
        });
        self.plan.steps.retain(|step| {
            let is_change = matches!(
                step.action,
                Action::UpdateConfig | Action::SendExtensions | Action::Reboot
            );
            !(is_change && is_for(step, &workers))
        });
        if self.plan.steps.len() < count {
            self.plan.holds_workers = true;
            // The rollout would reboot the workers without their configs and extensions.
            if self.plan.rollout.take().is_some() {
                let held = Phase::Rollout..=Phase::EnrolAfterRollout;
                self.plan.steps.retain(|step| !held.contains(&step.phase));
                self.plan
                    .warnings
                    .push("the rollout is not started until the workers can be updated".to_owned());
            }
            self.plan.warnings.push(format!(
                "healthy workers are not updated while the state of {} is unknown, because the same change may have broken that machine; repair it, set state: gone, or select the other machines with -n",
                lost.name
            ));
        }
    }

    /// Moves each wait to the first phase that depends on it. Every step depends on healthy control
    /// planes. Config updates and the reboots of other machines depend on healthy workers. No
    /// enrolment depends on a pod network or a webhook, which may need the new machine.
    pub(super) fn postpone_needless_waits(&mut self) {
        let (workers, has_changes) = (worker_names(self.survey), self.plan.has_changes());
        let (survey, is_adding_machines) = (self.survey, self.plan.is_adding_machines());
        let steps = &mut self.plan.steps;
        let last_update = steps
            .iter()
            .rposition(|step| (step.phase, step.action) == (Phase::Configs, Action::UpdateConfig));
        let reboots = steps.iter().filter(|step| step.action == Action::Reboot);
        let rebooted: BTreeSet<_> = reboots.filter_map(|step| step.machine.clone()).collect();
        for (index, step) in steps.iter_mut().enumerate() {
            let found = step
                .machine_in(survey)
                .and_then(SurveyedMachine::configured);
            let precedes_update = last_update.is_some_and(|last| index < last);
            // The update may be what has broken this node's network.
            let guards_update = precedes_update
                && survey.has_working_pod_network()
                && found.is_some_and(|found| !found.is_node_ready);
            if step.action == Action::Wait
                && is_adding_machines
                && !guards_update
                && found.is_some_and(|found| found.allows_enrolments)
            {
                step.phase = Phase::FinalWait;
                continue;
            }
            if step.action != Action::Wait
                || precedes_update
                || (has_changes && !is_for(step, &workers))
            {
                continue;
            }
            step.phase = if rebooted.is_empty() || is_for(step, &rebooted) {
                Phase::FinalWait
            } else {
                Phase::Reboot
            };
        }
    }
}

/// Whether a part of another machine's update may already be in effect on the worker.
fn may_have_change(worker: &SurveyedMachine, update: &ConfigDifference) -> bool {
    let Some(found) = worker.configured() else {
        return true;
    };
    let has_current_secrets = worker.difference().is_none_or(|own| !own.secrets_change);
    // An update without listed fields may change a redacted value.
    if has_current_secrets && (update.secrets_change || update.changes.is_empty()) {
        return true;
    }
    update.changes.iter().any(|change| {
        let own = found
            .suspect_fields
            .iter()
            .find(|field| field.path == change.path);
        own.and_then(|field| field.new.as_ref()) == change.new.as_ref()
            && !CONTROL_PLANE_SECTIONS
                .iter()
                .any(|section| change.path.starts_with(*section))
    })
}

fn worker_names(survey: &Survey) -> BTreeSet<String> {
    let workers = survey
        .machines
        .iter()
        .filter(|machine| machine.role == Role::Worker);
    workers.map(|machine| machine.name.clone()).collect()
}

fn is_for(step: &Step, names: &BTreeSet<String>) -> bool {
    step.machine
        .as_ref()
        .is_some_and(|name| names.contains(name))
}
