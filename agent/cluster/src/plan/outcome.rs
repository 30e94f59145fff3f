//! The conclusions that `diff` and `apply` draw from a finished plan.

use super::{Action, Blocker, BlockerKind, Plan, Step};
use crate::survey::{ConfigState, Survey, SurveyedMachine};

impl Plan {
    /// Whether the cluster differs from its file.
    pub fn differs(&self, survey: &Survey) -> bool {
        let mut configured = survey
            .machines
            .iter()
            .filter_map(SurveyedMachine::configured);
        self.has_changes()
            || self.holds_workers
            || !self.blockers.is_empty()
            || configured.any(|machine| !machine.not_applied.is_empty())
    }

    /// Whether a step of the plan drains this node.
    pub fn drains(&self, node: &str) -> bool {
        let goes_down = |step: &Step| {
            matches!(step.action, Action::Reboot | Action::Reset)
                && step.machine.as_deref() == Some(node)
        };
        let is_upgraded = self.rollout.as_ref().is_some_and(|target| {
            (target.release.is_some() || target.kubernetes_minor.is_some())
                && !target.except.iter().any(|name| name == node)
        });
        self.steps.iter().any(goes_down) || is_upgraded && self.has_action(&[Action::StartRollout])
    }

    /// Returns a blocker that reports wrong input, which also fails `diff`: an outdated secrets file,
    /// or settings with which a component would not start.
    pub fn blocker_that_fails_diff(&self, survey: &Survey) -> Option<&Blocker> {
        let config_of = |blocker: &Blocker| {
            let machine = survey.machine(blocker.machine.as_deref()?)?;
            Some(&machine.configured()?.config)
        };
        self.blockers
            .iter()
            .find(|blocker| match (blocker.kind, config_of(blocker)) {
                (
                    BlockerKind::ConfigRefused,
                    Some(ConfigState::Refused {
                        is_by_component, ..
                    }),
                ) => *is_by_component,
                (kind, _) => kind == BlockerKind::SecretsOutdated,
            })
    }

    /// Returns the advice for continuing without an unhealthy machine, if other machines have steps.
    pub fn bypass_hint(&self, unhealthy: &str) -> Option<String> {
        let changes = self.steps.iter().filter(|step| step.action != Action::Wait);
        let mut names: Vec<_> = changes
            .filter_map(|step| step.machine.as_deref())
            .filter(|name| *name != unhealthy)
            .collect();
        names.sort_unstable();
        names.dedup();
        (!names.is_empty()).then(|| {
            crate::command!(
                "if the pending changes did not break {}, continue without that machine: \
                 machinectl apply -n {}",
                unhealthy,
                names.join(",")
            )
        })
    }
}

impl Step {
    /// Returns the machine's newest config generation, if this step updates or resets a machine that
    /// has received more configs since the `reviewed` survey than the `own_updates` of this run.
    pub fn unreviewed_generation(
        &self,
        reviewed: &Survey,
        current: &Survey,
        own_updates: usize,
    ) -> Option<u64> {
        // A machine that this run enrols starts with generation 1.
        let newest_in = |survey: &Survey| {
            let found = self
                .machine_in(survey)
                .and_then(SurveyedMachine::configured);
            found.map_or(1, |found| found.newest_generation)
        };
        let newest = newest_in(current);
        let is_unreviewed = matches!(self.action, Action::UpdateConfig | Action::Reset)
            && newest > newest_in(reviewed) + own_updates as u64;
        is_unreviewed.then_some(newest)
    }
}
