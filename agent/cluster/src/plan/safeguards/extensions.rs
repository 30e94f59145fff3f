//! Blocks a config whose extension no machine could get, and a reboot into extensions that have failed.

use super::{Findings, Review};
use crate::plan::{Action, BlockerKind};
use crate::survey::SurveyedMachine;

impl Review<'_> {
    pub(super) fn check_missing_extensions(&self, found: &mut Findings) {
        // A new OS version needs other files, and the rollout's preflight checks ask for those.
        let changes_os = self
            .draft
            .plan
            .rollout
            .as_ref()
            .is_some_and(|target| target.release.is_some());
        let control_planes = self
            .inputs
            .survey
            .machines
            .iter()
            .filter(|machine| machine.role.is_control_plane());
        let shared = control_planes
            .filter_map(SurveyedMachine::configured)
            .flat_map(|own| &own.extensions.stored);
        let available: Vec<_> = shared.chain(&self.inputs.goal.extension_files).collect();
        for machine in self.inputs.selected_present() {
            let own = machine.configured().map(|own| &own.extensions);
            let level = own.and_then(|own| own.level.as_ref());
            let is_missing = |wanted: &&String| {
                let mut builds = available
                    .iter()
                    .copied()
                    .chain(own.into_iter().flat_map(|own| &own.stored));
                !builds.any(|(name, built_for)| {
                    name == *wanted && level.is_none_or(|level| level == built_for)
                })
            };
            let is_known = machine.awaits_enrolment() || (own.is_some() && !changes_os);
            if let Some(name) = machine
                .wanted_extensions
                .iter()
                .find(is_missing)
                .filter(|_| is_known)
            {
                let for_level = level
                    .map(|level| format!(" for its level {level}"))
                    .unwrap_or_default();
                found.block(
                    BlockerKind::MissingExtension,
                    Some(&machine.name),
                    format!(
                        "the config of {} names the extension {name}, but there is no file of \
                         it{for_level}",
                        machine.name
                    ),
                    "add the extension's file to extensionFiles in the cluster file",
                );
            }
        }
    }

    /// Keeps a second run from rebooting more machines into extensions that have failed on one.
    pub(super) fn check_failed_extensions(&self, found: &mut Findings) {
        for machine in self.inputs.selected_present() {
            let Some(own) = machine.configured().map(|own| &own.extensions) else {
                continue;
            };
            let Some(why) = own
                .refusal
                .as_ref()
                .filter(|_| !own.will_change && machine.difference().is_none())
            else {
                continue;
            };
            let message = format!(
                "{} has rolled back the file's extensions: {why}",
                machine.name
            );
            if self
                .draft
                .plan
                .steps
                .iter()
                .any(|step| step.action == Action::Reboot)
            {
                let next = "provide another build of the extension, remove its name from the config, or select other machines with -n";
                return found.block(
                    BlockerKind::ExtensionsFailed,
                    Some(&machine.name),
                    message,
                    next,
                );
            }
            found.warn(message);
        }
    }
}
