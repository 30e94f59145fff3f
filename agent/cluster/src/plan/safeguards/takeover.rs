//! Decides which findings about a takeover block the plan.

mod addresses;
mod dependencies;
mod endpoint;
mod etcd_space;
mod finish;
mod health;
mod host_paths;
mod machines;
mod old_etcd;
mod security;
mod settings;

use machine_plan::formats::list::short_list;

use super::{Findings, Review};
use crate::plan::{Action, Blocker, BlockerKind, Plan};
use crate::survey::Survey;
use crate::survey::takeover::{QueryError, TakeoverSurvey};

impl Review<'_> {
    pub(super) fn check_takeover(&self, found: &mut Findings) {
        let survey = self.inputs.survey;
        match survey.takeover.as_deref() {
            Some(takeover) => self.check_running_takeover(takeover, found),
            None if survey.has_machine_in_takeover() => finish::check(survey, found),
            None => {}
        }
    }

    fn check_running_takeover(&self, takeover: &TakeoverSurvey, found: &mut Findings) {
        let (survey, plan) = (self.inputs.survey, self.plan);
        let Findings { blockers, warnings } = found;
        blockers.extend(self.forbidden_requests(takeover));
        blockers.extend(machines::check_steps(survey, takeover, plan));
        // An undo must work although the file is wrong.
        let only_removes =
            plan.has_action(&[Action::Reset, Action::RemoveEtcdMember, Action::DeleteNode])
                && !plan.has_action(&[Action::Enrol, Action::UpdateConfig]);
        // An earlier step may repair the cluster. Its health is checked again before the join.
        let needs_health = plan.steps.first().is_none_or(|step| {
            matches!(
                step.action,
                Action::SaveSnapshot | Action::Enrol | Action::VerifyTakeover
            )
        }) || (takeover.live.is_err() && !plan.has_changes());
        if let Some(failure) = comparison_failure(takeover)
            && !needs_health
            && plan.has_action(&[Action::UpdateConfig])
        {
            blockers.push(blocker(
                BlockerKind::TakeoverUnreachable,
                format!(
                    "cannot compare the new configs with the old control planes: {}",
                    failure.message
                ),
                "restore access to the Kubernetes API and etcd; if that needs a config change, \
                 write the config with machinectl render --machine-config NAME, and send it with \
                 machinectl apply-config",
            ));
        }
        warnings.extend(settings::warnings(takeover));
        warnings.extend(endpoint::warnings(takeover));
        warnings.extend(old_etcd::warnings(survey, takeover));
        warnings.extend(etcd_space::warning(survey, takeover));
        warnings.extend(host_paths::warnings(takeover));
        warnings.extend(dependencies::warnings(takeover));
        warnings.extend(finish::early_warning(takeover));
        for finding in endpoint::check(takeover) {
            if !only_removes && (needs_health || finding.blocks_config_updates) {
                blockers.push(finding.blocker);
            } else {
                warnings.push(finding.blocker.message);
            }
        }
        for (blocks, findings) in [
            (!only_removes, settings::check(takeover)),
            (needs_health, old_etcd::check(survey, takeover)),
            (needs_health, etcd_space::check(survey, takeover)),
            (needs_health, machines::check_list(survey, takeover)),
            (needs_health, health::check(survey, takeover)),
        ] {
            if blocks {
                blockers.extend(findings);
            } else {
                warnings.extend(findings.into_iter().map(|finding| finding.message));
            }
        }
    }

    fn forbidden_requests(&self, takeover: &TakeoverSurvey) -> Vec<Blocker> {
        let (goal, mut found) = (self.inputs.goal, Vec::new());
        if goal.bootstrap {
            found.push(blocker(
                BlockerKind::TakeoverBootstrap,
                "--bootstrap is refused during a takeover, because it would start a second, empty \
                 cluster",
                "omit --bootstrap; new machines join the running cluster",
            ));
        }
        let etcd_minors = goal.etcd_minor.zip(takeover.settings.section.etcd_minor);
        if etcd_minors.is_some_and(|(wanted, pinned)| wanted != pinned)
            || self
                .plan
                .rollout
                .as_ref()
                .is_some_and(|target| target.kubernetes_minor.or(target.etcd_minor).is_some())
        {
            found.push(blocker(
                BlockerKind::TakeoverVersion,
                "the minor versions of Kubernetes and etcd cannot change during a takeover",
                "restore cluster.kubernetesVersion and remove rollout.etcd; upgrade after the \
                 takeover is finished",
            ));
        }
        let removed = self
            .plan
            .steps
            .iter()
            .filter(|step| step.action == Action::RemoveEtcdMember);
        let has_one_member =
            self.inputs.survey.members.iter().flatten().count() == removed.count() + 1;
        if has_one_member && self.plan.has_action(&[Action::SaveSnapshot]) && !goal.allow_two_voters
        {
            found.push(blocker(
                BlockerKind::TakeoverTwoVoters,
                "the join takes etcd from one voter to two; the Kubernetes API then stops if \
                 either machine fails",
                "to accept this until a third control plane joins or the old one is retired, add \
                 --allow-two-voters",
            ));
        }
        found
    }
}

/// Returns why the file cannot be compared with the old API servers' flags, or with the data in etcd
/// that they must be able to decrypt.
fn comparison_failure(takeover: &TakeoverSurvey) -> Option<&QueryError> {
    match &takeover.live {
        Err(failure) => Some(failure),
        Ok(live) if takeover.old_nodes().any(|node| node.summary.control_plane) => {
            live.etcd.as_ref().err()
        }
        Ok(_) => None,
    }
}

fn blocker(kind: BlockerKind, message: impl Into<String>, next: impl Into<String>) -> Blocker {
    Blocker {
        kind,
        machine: None,
        message: message.into(),
        next: next.into(),
    }
}

impl Blocker {
    fn on(self, machine: &str) -> Self {
        Self {
            machine: Some(machine.to_owned()),
            ..self
        }
    }
}
