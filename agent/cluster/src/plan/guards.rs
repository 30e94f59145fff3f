//! The rules that make `apply` safe without an operator: when a cluster may be bootstrapped, which
//! names may be enrolled, and which machines must respond.

use crate::file::MachineState;
use machine_config::Role;

use super::{Action, BlockerKind, Phase, Planner};
use crate::survey::{Found, Survey, SurveyedMachine};

const RECOVERY_HINT: &str = "enrol one control plane with machinectl apply -n NAME --replace NAME, then restore a backup with machinectl etcd recover";

/// Whether the cluster exists, as far as the survey shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClusterState {
    /// A control plane has been bootstrapped or has joined.
    Running,
    /// Every machine responded, and none has been in a Kubernetes cluster.
    New,
    /// No control plane has the cluster's state, but there has been a cluster.
    Lost,
    /// No cluster was found, but a machine that did not respond may have one.
    Unknown,
}

pub(super) fn cluster_state(survey: &Survey) -> ClusterState {
    let machines = || survey.machines.iter();
    let is_running = |machine: &SurveyedMachine| {
        machine.role.is_control_plane() && is_bootstrapped(machine) == Some(true)
    };
    let is_unknown = |machine: &SurveyedMachine| {
        machine.contact_error().is_some()
            || (machine.role.holds_ca_keys() && is_bootstrapped(machine).is_none())
    };
    // A cluster that is taken over exists even if it does not respond.
    if survey.takeover.is_some() || survey.nodes.is_ok() || machines().any(is_running) {
        ClusterState::Running
    } else if machines().any(|machine| machine.role.holds_ca_keys() && is_unknown(machine)) {
        ClusterState::Unknown
    } else if machines().any(shows_earlier_cluster) {
        ClusterState::Lost
    } else if machines().any(is_unknown) {
        ClusterState::Unknown
    } else {
        ClusterState::New
    }
}

/// A machine without a config has no state.
fn is_bootstrapped(machine: &SurveyedMachine) -> Option<bool> {
    machine
        .configured()
        .map_or(Some(false), |found| found.is_bootstrapped)
}

/// A worker whose agent does not report whether it has joined a cluster counts as having joined.
fn shows_earlier_cluster(machine: &SurveyedMachine) -> bool {
    let may_have_joined = machine
        .configured()
        .is_some_and(|found| found.has_joined != Some(false));
    machine.state == MachineState::Gone || (machine.role == Role::Worker && may_have_joined)
}

impl Planner<'_> {
    pub(super) fn plan_bootstrap(&mut self) {
        match self.state {
            ClusterState::Running => {}
            ClusterState::New => self.plan_first_bootstrap(),
            ClusterState::Lost => {
                let witnesses = self
                    .survey
                    .machines
                    .iter()
                    .filter(|one| shows_earlier_cluster(one));
                let names: Vec<_> = witnesses.take(3).map(|one| one.name.as_str()).collect();
                let message = format!(
                    "no control plane has the cluster's data, but the cluster has existed, with {}; a bootstrap would start a second, empty cluster",
                    names.join(", ")
                );
                if self.goal.bootstrap || self.goal.replace.is_empty() {
                    self.block(BlockerKind::ClusterLost, None, message, RECOVERY_HINT);
                } else {
                    let warning = "the cluster has lost its data; restore a backup with machinectl etcd recover";
                    self.plan.warnings.push(warning.to_owned());
                }
            }
            // The machine that stops the run has been reported already.
            ClusterState::Unknown if !self.plan.blockers.is_empty() => {}
            ClusterState::Unknown if self.goal.bootstrap || self.goal.selected.is_none() => {
                let message = "no running cluster was found, and not every machine has reported whether it has been in one";
                let next = "a bootstrap requires a response from every machine in the file; check the machines listed above";
                self.block(BlockerKind::Unreachable, None, message.to_owned(), next);
            }
            ClusterState::Unknown => {}
        }
    }

    fn plan_first_bootstrap(&mut self) {
        if self.goal.selected.is_some() {
            if self.goal.bootstrap {
                let message = "--bootstrap needs the whole cluster, but -n selects machines";
                self.block(
                    BlockerKind::NeedsBootstrap,
                    None,
                    message.to_owned(),
                    "omit -n",
                );
            }
            return;
        }
        // Dedicated etcd machines are bootstrapped separately, before Kubernetes.
        for role in [Role::Etcd, Role::ControlPlane] {
            let machines = self
                .survey
                .machines
                .iter()
                .filter(|machine| machine.role == role);
            let is_done = machines
                .clone()
                .any(|machine| is_bootstrapped(machine) == Some(true));
            if let Some(first) = machines
                .clone()
                .find(|machine| machine.is_present() && !is_done)
            {
                self.add(Phase::Bootstrap, Action::Bootstrap, first);
            }
        }
        if !self.goal.bootstrap {
            self.block(
                BlockerKind::NeedsBootstrap,
                None,
                "the cluster has not been bootstrapped".to_owned(),
                "if this is a new cluster, run machinectl apply --bootstrap; if it has lost its data, see machinectl etcd recover",
            );
        }
    }

    /// Skips a worker whose state is unknown. Any other such machine stops the run, unless `-n`
    /// leaves it out.
    pub(super) fn check_contact(&mut self) {
        for machine in self
            .selected()
            .into_iter()
            .filter(|machine| machine.is_present())
        {
            let Some(reason) = machine.contact_error() else {
                continue;
            };
            self.plan.skipped.push(machine.name.clone());
            let (kind, next) = match machine.found {
                _ if machine.role == Role::Worker => continue,
                Found::Untrusted { .. } => (
                    BlockerKind::Untrusted,
                    "check the machine's address and the secrets file",
                ),
                _ => (
                    BlockerKind::Unreachable,
                    "start the machine, set state: gone if it no longer exists, or select other machines with -n",
                ),
            };
            self.block(kind, Some(&machine.name), reason.to_owned(), next);
        }
    }

    /// Blocks enrolments if a control plane fails authentication and no control plane passes it, as
    /// with secrets from before a rotation. Returns whether enrolments are blocked.
    fn block_enrolments_with_rejected_secrets(&mut self) -> bool {
        let survey = self.survey;
        let mut control_planes = survey
            .machines
            .iter()
            .filter(|machine| machine.role.is_control_plane());
        let enrols = self
            .plan
            .steps
            .iter()
            .any(|step| step.action == Action::Enrol);
        if !enrols
            || control_planes
                .clone()
                .any(|machine| machine.configured().is_some())
        {
            return false;
        }
        let Some(machine) = control_planes.find(|machine| {
            machine.is_present() && matches!(machine.found, Found::Untrusted { .. })
        }) else {
            return false;
        };
        let name = machine.name.as_str();
        let message = format!(
            "cannot enrol machines: authentication with {name} failed, and no control plane accepts the secrets file"
        );
        let next = "use the newest secrets file, and check the control plane's address; if that machine no longer exists, set state: gone";
        self.block(BlockerKind::Untrusted, Some(name), message, next);
        true
    }

    /// Refuses to enrol a machine under a name that the cluster already has, or may have. Otherwise
    /// a leaked enrolment bundle and the address would be enough to get that machine's secrets.
    /// The steps must be sorted.
    pub(super) fn check_names(&mut self) {
        if self.block_enrolments_with_rejected_secrets() {
            return;
        }
        let (survey, steps) = (self.survey, self.plan.steps.clone());
        let first_phase = steps.first().map(|step| step.phase);
        for step in steps.iter().filter(|step| step.action == Action::Enrol) {
            let Some(machine) = step.machine_in(survey) else {
                continue;
            };
            let name = machine.name.as_str();
            if self.goal.replace.contains(name) {
                continue;
            }
            let next = crate::command!(
                "if you have replaced or reset the machine, run machinectl apply --replace {}; otherwise find out who has its address",
                name
            );
            let members_error = survey
                .members
                .as_ref()
                .err()
                .filter(|_| machine.role.holds_ca_keys());
            if survey.node(name).is_some() || survey.member(name).is_some() {
                let message = format!(
                    "{name} is already a member of the cluster, but the machine at its address has no config"
                );
                self.block(BlockerKind::NameTaken, Some(name), message, &next);
            // An earlier phase may bring the API server up. The names are checked again after it.
            } else if let Some(why) = survey.nodes.as_ref().err().or(members_error)
                && self.state != ClusterState::New
                && first_phase == Some(step.phase)
                && self.plan.blockers.iter().all(|one| one.machine.is_some())
            {
                let message = format!("cannot check whether the name {name} is in use: {why}");
                self.block(BlockerKind::NamesUnknown, Some(name), message, &next);
            }
        }
    }
}
