//! Plans the delivery of extension files, and refuses a config whose extension no machine could get.

use super::{Action, BlockerKind, Phase, Planner};
use crate::survey::SurveyedMachine;

impl Planner<'_> {
    /// The files follow the configs, because a config may bring the key that has signed them.
    pub(super) fn plan_extensions(&mut self, configs_are_deferred: bool) {
        let phase = if configs_are_deferred {
            Phase::ExtensionsAfterRollout
        } else {
            Phase::Extensions
        };
        // A new OS version needs other files, and the rollout's preflight checks ask for those.
        let changes_os = self
            .plan
            .rollout
            .as_ref()
            .is_some_and(|target| target.release.is_some());
        let control_planes = self
            .survey
            .machines
            .iter()
            .filter(|machine| machine.role.is_control_plane());
        let shared = control_planes
            .filter_map(SurveyedMachine::configured)
            .flat_map(|found| &found.extensions.stored);
        let available: Vec<_> = shared.chain(&self.goal.extension_files).collect();
        for machine in self
            .selected()
            .into_iter()
            .filter(|machine| machine.is_present())
        {
            let found = machine.configured().map(|found| &found.extensions);
            if found.is_some_and(|found| !found.to_send.is_empty()) {
                self.add(phase, Action::SendExtensions, machine);
            }
            let level = found.and_then(|found| found.level.as_ref());
            let is_missing = |wanted: &&String| {
                let mut builds = available
                    .iter()
                    .copied()
                    .chain(found.into_iter().flat_map(|found| &found.stored));
                !builds.any(|(name, own)| name == *wanted && level.is_none_or(|level| level == own))
            };
            let is_known = machine.awaits_enrolment() || (found.is_some() && !changes_os);
            if let Some(name) = machine
                .wanted_extensions
                .iter()
                .find(is_missing)
                .filter(|_| is_known)
            {
                let for_level = level
                    .map(|level| format!(" for its level {level}"))
                    .unwrap_or_default();
                self.block(
                    BlockerKind::MissingExtension,
                    Some(&machine.name),
                    format!("the config of {} names the extension {name}, but there is no file of it{for_level}", machine.name),
                    "add the extension's file to extensionFiles in the cluster file",
                );
            }
        }
    }

    /// Keeps a second run from rebooting more machines into extensions that have failed on one.
    pub(super) fn check_failed_extensions(&mut self) {
        for machine in self
            .selected()
            .into_iter()
            .filter(|machine| machine.is_present())
        {
            let Some(found) = machine.configured().map(|found| &found.extensions) else {
                continue;
            };
            let Some(why) = found
                .refusal
                .as_ref()
                .filter(|_| !found.will_change && machine.difference().is_none())
            else {
                continue;
            };
            let message = format!(
                "{} has rolled back the file's extensions: {why}",
                machine.name
            );
            if self
                .plan
                .steps
                .iter()
                .any(|step| step.action == Action::Reboot)
            {
                let next = "provide another build of the extension, remove its name from the config, or select other machines with -n";
                return self.block(
                    BlockerKind::ExtensionsFailed,
                    Some(&machine.name),
                    message,
                    next,
                );
            }
            self.plan.warnings.push(message);
        }
    }
}
