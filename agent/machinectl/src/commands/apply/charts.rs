//! Renders the charts with the generated values that the surveyed control planes already have.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::cluster_file::{ChartState, FieldChange};

use super::observed::Survey;
use super::plan::{self, Goal, Plan};
use super::{ManagedCluster, survey};
use crate::args::ClusterPlanArgs;
use crate::charts::record::{Chart, ChartRecord};
use crate::charts::{Regenerate, changes, expiry_warning};
use crate::cluster_file::{ClusterFile, hook_warnings};
use crate::failure::Failure;

/// Limits the surveys for one plan. Another survey is needed each time a newer record is found.
const MAX_SURVEYS: usize = 5;

/// The charts of one run, by release name.
#[derive(Default)]
pub(super) struct RenderedCharts {
    charts: BTreeMap<String, Chart>,
    /// The serial of the record from which each chart was rendered, or 0 if there was no record.
    bases: BTreeMap<String, u64>,
    regenerate: BTreeMap<String, Regenerate>,
}

impl RenderedCharts {
    pub(super) fn new(file: &ClusterFile, args: &ClusterPlanArgs) -> Result<Self, Failure> {
        let mut regenerate = BTreeMap::new();
        for (names, scope) in [
            (&args.renew_chart_certificates, Regenerate::Certificates),
            (&args.regenerate_chart_secrets, Regenerate::Everything),
        ] {
            for name in names {
                if !file
                    .wanted_charts()
                    .any(|entry| entry.name == *name && entry.state == ChartState::Present)
                {
                    return Err(Failure::usage(format!(
                        "{} manages no chart named {name}",
                        file.path.display()
                    ))
                    .with_next_step(
                        "name an entry of charts that is neither released nor removed",
                    ));
                }
                regenerate.insert(name.clone(), scope);
            }
        }
        Ok(Self {
            regenerate,
            ..Self::default()
        })
    }

    /// Renders each chart that is not based on the newest record. Returns whether there was any.
    fn update(&mut self, file: &mut ClusterFile, survey: &Survey) -> Result<bool, Failure> {
        let mut changed = false;
        for entry in file.wanted_charts() {
            let name = &entry.name;
            let newest = survey
                .chart_records()
                .filter(|record| record.name == *name)
                .max_by_key(|record| record.serial);
            let serial = newest.map_or(0, |record| record.serial);
            let is_own = self
                .charts
                .get(name)
                .is_some_and(|chart| Some(&chart.record) == newest);
            if is_own || self.bases.get(name).is_some_and(|base| *base >= serial) {
                continue;
            }
            let regenerate = self
                .regenerate
                .get(name)
                .copied()
                .unwrap_or(Regenerate::Nothing);
            let chart = file
                .render_chart(entry, newest, regenerate)
                .map_err(|invalid| invalid.failure)?;
            self.charts.insert(name.clone(), chart);
            self.bases.insert(name.clone(), serial);
            changed = true;
        }
        if changed {
            let charts: Vec<_> = file
                .wanted_charts()
                .filter_map(|entry| self.charts.get(&entry.name))
                .collect();
            file.set_charts(&charts)
                .map_err(|invalid| invalid.failure)?;
        }
        Ok(changed)
    }
}

impl ManagedCluster {
    /// Surveys the cluster and plans the steps. Every plan comes from here, so no step can send a
    /// config that lacks the charts.
    pub(super) async fn survey_and_plan(&mut self, goal: &Goal) -> Result<(Survey, Plan), Failure> {
        for _ in 0..MAX_SURVEYS {
            let survey = survey::survey(self).await;
            if self.charts.update(&mut self.file, &survey)? {
                continue;
            }
            let mut plan = plan::plan(goal, &survey);
            for chart in self.charts.charts.values() {
                if chart.has_generated_values() {
                    plan.check_generated_values(&survey, &chart.record);
                }
                if !chart.record.released {
                    let warnings = hook_warnings(chart)
                        .into_iter()
                        .chain(expiry_warning(chart, jiff::Timestamp::now()));
                    plan.warnings
                        .extend(warnings.map(|text| self.file.definition.scrub(text)));
                }
            }
            return Ok((survey, plan));
        }
        Err(
            Failure::failed("the charts in the control planes' configs keep changing")
                .with_next_step(
                    "check that nobody else is changing the cluster, and run the command again",
                ),
        )
    }

    /// Whether the configs are complete. They are not during the first survey of a run with charts.
    pub(super) fn has_rendered_charts(&self) -> bool {
        self.file.wanted_charts().count() == self.charts.charts.len()
    }

    /// Returns the differences between the charts in a control plane's config and in the file.
    pub(super) fn chart_changes(&self, stored_config: &str) -> Vec<FieldChange> {
        let (records, charts) = (ChartRecord::all_in(stored_config), &self.charts.charts);
        let names: BTreeSet<_> = records
            .iter()
            .map(|record| &record.name)
            .chain(charts.keys())
            .collect();
        let mut all = Vec::new();
        for name in names {
            let record = records.iter().find(|record| record.name == *name);
            let old = record.and_then(ChartRecord::decode);
            all.extend(changes::between(name, old.as_ref(), charts.get(name)));
        }
        for change in &mut all {
            change.path = self.file.definition.scrub(std::mem::take(&mut change.path));
        }
        all
    }
}
