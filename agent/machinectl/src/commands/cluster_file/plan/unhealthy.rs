//! Keeps a change that may have broken one machine away from the other machines.

use std::collections::BTreeSet;

use machine_config::Role;

use super::{Action, Phase, Planner, Step, Survey};

impl Planner<'_> {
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
        let (workers, count) = (worker_names(survey), self.plan.steps.len());
        self.plan.steps.retain(|step| {
            let is_change = matches!(
                step.action,
                Action::UpdateConfig | Action::SendExtensions | Action::Reboot
            );
            !(is_change && is_for(step, &workers))
        });
        if self.plan.steps.len() < count {
            self.plan.holds_workers = true;
            self.plan.warnings.push(format!(
                "workers are not updated while the state of {} is unknown, because the same change may have broken that machine; repair it, set state: gone, or select the other machines with -n",
                lost.name
            ));
        }
    }

    /// Moves each wait to the first phase that depends on it. Every step depends on healthy control
    /// planes. Config updates and the reboots of other machines depend on healthy workers.
    pub(super) fn postpone_needless_waits(&mut self) {
        let (workers, has_changes) = (worker_names(self.survey), self.plan.has_changes());
        let steps = &mut self.plan.steps;
        let updates_configs = steps
            .iter()
            .any(|step| (step.phase, step.action) == (Phase::Configs, Action::UpdateConfig));
        let reboots = steps.iter().filter(|step| step.action == Action::Reboot);
        let rebooted: BTreeSet<_> = reboots.filter_map(|step| step.machine.clone()).collect();
        for step in steps.iter_mut().filter(|step| step.action == Action::Wait) {
            if updates_configs || (has_changes && !is_for(step, &workers)) {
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
