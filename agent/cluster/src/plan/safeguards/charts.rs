//! Blocks the steps that would delete a chart's objects or replace its passwords by accident.

use std::collections::BTreeMap;

use super::{Findings, Review};
use crate::chart_record::ChartRecord;
use crate::plan::{Action, Blocker, BlockerKind, Plan};
use crate::survey::{Survey, SurveyedMachine};

impl Review<'_> {
    /// A chart may leave the file only after a control plane has applied `state: released`.
    pub(super) fn check_dropped_charts(&self, found: &mut Findings) {
        let survey = self.inputs.survey;
        if !self.draft.plan.configures_control_plane(survey) {
            return;
        }
        let mut dropped = BTreeMap::new();
        let present = survey
            .machines
            .iter()
            .filter(|machine| machine.is_present());
        for machine in present.filter_map(SurveyedMachine::configured) {
            for record in machine
                .charts
                .iter()
                .filter(|record| !self.inputs.goal.charts.contains(&record.name))
            {
                let (all_released, any_healthy) =
                    dropped.entry(&record.name).or_insert((true, false));
                *all_released &= record.released;
                *any_healthy |= machine.is_healthy;
            }
        }
        for (name, state) in dropped {
            let (reason, next) = match state {
                (true, true) => continue,
                (true, false) => (
                    "no healthy control plane confirms that its objects were released",
                    "restore the entry with state: released until a control plane is healthy",
                ),
                (false, _) => (
                    "the cluster still manages its objects",
                    "restore the entry, and apply state: released to keep the objects or state: removed to delete them",
                ),
            };
            let message = format!("chart {name} is missing from the cluster file, but {reason}");
            found.block(BlockerKind::ChartDropped, None, message, next);
        }
    }
}

impl Plan {
    /// Blocks a new record while a control plane, which may have a newer record, does not respond.
    pub fn check_generated_values(&mut self, survey: &Survey, record: &ChartRecord) {
        let is_stored = survey.chart_records().any(|stored| stored == record);
        // The cluster is surveyed again after an open rollout, during which machines reboot.
        let follows_rollout = self
            .steps
            .first()
            .is_some_and(|step| step.action == Action::FollowRollout);
        if is_stored || follows_rollout || !self.configures_control_plane(survey) {
            return;
        }
        let unknown = survey.machines.iter().find(|machine| {
            machine.role.is_control_plane()
                && machine.is_present()
                && machine.contact_error().is_some()
        });
        self.blockers.extend(unknown.map(|machine| Blocker {
            kind: BlockerKind::Unreachable,
            machine: Some(machine.name.clone()),
            message: format!(
                "cannot change chart {}: the state of {} is unknown, and that machine may have \
                 the chart's generated passwords and certificates",
                record.name, machine.name
            ),
            next: "start the machine, or set state: gone if it no longer exists".to_owned(),
        }));
    }

    fn configures_control_plane(&self, survey: &Survey) -> bool {
        self.steps
            .iter()
            .filter(|step| matches!(step.action, Action::UpdateConfig | Action::Enrol))
            .filter_map(|step| survey.machine(step.machine.as_deref()?))
            .any(|machine| machine.role.is_control_plane())
    }
}
