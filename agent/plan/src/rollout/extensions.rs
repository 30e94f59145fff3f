//! The step of a rollout that gives machines new builds of their extensions.
//!
//! The step follows the OS upgrade. A machine that the rollout has upgraded booted with the new builds,
//! so only machines that already ran the OS version are rebooted in this step.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::observation::MachineStatusReport;
use super::record::truncate_note;
use super::step::StepStatus;
use crate::extensions::{ExtensionSet, MissingExtensions};

/// The builds that a rollout delivers. Each machine gets those that its config names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutExtensions {
    /// The level of the rollout's OS version.
    pub level: String,
    pub builds: ExtensionSet,
}

/// Marks the step in the record, which stores the builds in a field of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExtensionStep {
    UpdateExtensions,
}

/// A machine's extensions, as it reports them. An agent without extension support reports none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtensionReport {
    pub level: String,
    /// The names in the machine's config.
    pub wanted: Vec<String>,
    pub active: ExtensionSet,
    /// The builds that the machine would boot next.
    pub next: ExtensionSet,
    pub on_trial: bool,
    /// The last set that failed on the machine, with the reason.
    pub failed: Option<(ExtensionSet, String)>,
}

impl RolloutExtensions {
    pub fn is_empty(&self) -> bool {
        self.builds.is_empty()
    }

    /// Removes the builds that no machine's config names, and returns their names.
    pub(super) fn remove_unwanted<'a>(
        &mut self,
        reports: impl Iterator<Item = &'a ExtensionReport>,
    ) -> Vec<String> {
        let wanted: BTreeSet<_> = reports.flat_map(|report| &report.wanted).collect();
        let unwanted = self
            .builds
            .0
            .extract_if(.., |name, _| !wanted.contains(name));
        unwanted.map(|(name, _)| name).collect()
    }

    /// Returns the set that a machine must run at the end of the step.
    fn target_for(&self, report: &ExtensionReport) -> Result<ExtensionSet, MissingExtensions> {
        let (mut found, mut names) = (ExtensionSet::default(), Vec::new());
        for name in &report.wanted {
            let delivered = self
                .builds
                .0
                .get(name)
                .filter(|_| report.level == self.level);
            match delivered.or(report.next.0.get(name)) {
                Some(id) => drop(found.0.insert(name.clone(), id.clone())),
                None => names.push(name.clone()),
            }
        }
        if names.is_empty() {
            return Ok(found);
        }
        Err(MissingExtensions { names, found })
    }

    pub(super) fn status_on_machine(&self, report: &MachineStatusReport) -> StepStatus {
        match self.target_for(&report.extensions) {
            Err(missing) => {
                StepStatus::Unsupported(missing.refusal_for(format!("version {}", report.running)))
            }
            Ok(target) if target != report.extensions.active => StepStatus::NotApplied,
            Ok(_) => StepStatus::Applied,
        }
    }

    /// Returns why the step would fail on a machine that already runs the rollout's OS version.
    pub(super) fn preflight_failure(
        &self,
        report: &MachineStatusReport,
        retry: bool,
    ) -> Option<String> {
        if let StepStatus::Unsupported(why) = self.status_on_machine(report) {
            return Some(why);
        }
        let why = self
            .rollback_reason(&report.extensions)
            .filter(|_| !retry)?;
        Some(format!(
            "{}; pass --retry to try them again",
            truncate_note(&why)
        ))
    }

    /// Returns a message if the machine names one of the builds, but runs an OS of another level.
    pub(super) fn describe_wrong_level(&self, report: &ExtensionReport) -> Option<String> {
        let name = report
            .wanted
            .iter()
            .find(|name| self.builds.0.contains_key(*name))?;
        (report.level != self.level).then(|| {
            truncate_note(&format!(
                "the extension {name} is built for level {}, but the machine needs level {}",
                self.level, report.level
            ))
        })
    }

    /// Whether the machine would boot the step's set next.
    pub(super) fn is_delivered_to(&self, report: &ExtensionReport) -> bool {
        self.target_for(report)
            .is_ok_and(|target| target == report.next)
    }

    /// Returns why the step's set has failed on the machine, if it has.
    pub(super) fn rollback_reason(&self, report: &ExtensionReport) -> Option<String> {
        let (failed, why) = report.failed.as_ref()?;
        (self.target_for(report).ok()? == *failed)
            .then(|| format!("the machine rolled back to its previous extensions: {why}"))
    }
}
