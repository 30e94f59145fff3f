//! Warns about fields of the cluster file's `rollout` section that have no effect on the plan.

use machine_plan::formats::api_states::RolloutPhase;

use super::{Action, Planner, Step};

impl Planner<'_> {
    pub(super) fn warn_about_changed_gates(&mut self) {
        let has_ended = matches!(
            self.survey.rollout,
            None | Some(RolloutPhase::Done | RolloutPhase::Aborted)
        );
        let running = self.survey.upgrade_gates.as_ref();
        if !has_ended && running.is_some_and(|gates| *gates != self.goal.gates) {
            let warning = "the rollout in progress keeps the gates that it started with, which differ from rollout.waitFor; to use the file's gates, run machinectl rollout abort, then machinectl apply";
            self.plan.warnings.push(warning.to_owned());
        }
    }

    pub(super) fn warn_about_ignored_windows(&mut self) {
        let goes_down = |step: &Step| matches!(step.action, Action::Reboot | Action::Reset);
        if self.goal.has_maintenance_windows && self.plan.steps.iter().any(goes_down) {
            let warning = "rollout.maintenanceWindows applies only to rollouts; the reboots and resets of this plan do not wait for a window";
            self.plan.warnings.push(warning.to_owned());
        }
    }
}
