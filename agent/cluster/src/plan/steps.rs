//! Builds the steps that make the cluster match the goal, whether or not a safeguard forbids them.

mod config_rollout;
mod pools;
mod rollout;
mod schedule;

pub(crate) use config_rollout::DRAINING_FIELDS;

use std::collections::BTreeSet;

use machine_config::Role;
use machine_plan::etcd::retirement::is_member_of_machine;

use super::inputs::{ClusterState, Inputs, is_bootstrapped};
use super::{Action, Phase, Plan, Step};
use crate::file::MachineState;
use crate::survey::{ConfigState, EtcdMember, Found, Survey, SurveyedMachine};

pub(super) use schedule::schedule;

/// The steps before any is held back or sorted.
pub(super) struct Draft {
    /// Has no blockers.
    pub(super) plan: Plan,
    /// Whether the configs wait for the rollout, because the current versions do not accept them.
    pub(super) defers_configs: bool,
}

/// The order of these calls matters only within a phase, and where one call needs another's result.
pub(super) fn draft(inputs: Inputs<'_>) -> Draft {
    let mut builder = Builder {
        inputs,
        plan: Plan {
            unlisted: unlisted_names(inputs.survey),
            is_running: inputs.state == ClusterState::Running,
            ..Plan::default()
        },
    };
    let has_rollout = builder.plan_rollout();
    builder.plan_removals();
    let defers_configs = builder.plan_configs(has_rollout);
    builder.plan_extensions(defers_configs);
    builder.plan_enrolments(defers_configs);
    builder.plan_takeover_verification();
    builder.plan_bootstrap();
    builder.plan_reboots();
    builder.plan_pools();
    builder.plan_open_config_rollout();
    builder.choose_config_paths();
    builder.skip_unknown_machines();
    Draft {
        plan: builder.plan,
        defers_configs,
    }
}

struct Builder<'a> {
    inputs: Inputs<'a>,
    plan: Plan,
}

impl Builder<'_> {
    fn add(&mut self, phase: Phase, action: Action, machine: &SurveyedMachine) {
        self.plan.steps.push(Step {
            phase,
            action,
            machine: Some(machine.name.clone()),
        });
    }

    fn plan_removals(&mut self) {
        let Inputs { survey, state, .. } = self.inputs;
        for machine in self.inputs.removal_order() {
            let name = machine.name.as_str();
            let (node, member) = (survey.node(name), survey.member(name));
            let was_reset = node.is_some_and(|node| !node.reset_operation.is_empty());
            let lists_are_known =
                survey.nodes.is_ok() && (machine.role == Role::Worker || survey.members.is_ok());
            match (machine.state, machine.configured()) {
                // A safeguard reports this machine.
                (MachineState::Gone, Some(_)) => {}
                (_, Some(found)) => {
                    self.add(Phase::Reset, Action::Reset, machine);
                    for warning in &found.reset_warnings {
                        self.plan.warnings.push(format!("{name}: {warning}"));
                    }
                }
                (_, None) if !lists_are_known && state == ClusterState::Running => {
                    self.plan.skipped.push(name.to_owned());
                    self.plan.warnings.push(format!(
                        "cannot check whether the cluster still lists {name}"
                    ));
                }
                (MachineState::Removed, None) if !was_reset => {
                    if node.is_some() || member.is_some() {
                        let why = match machine.found {
                            Found::Untrusted { .. } => "authentication failed",
                            _ if machine.awaits_enrolment() => {
                                "the machine at its address has no config, and its disk may still have the cluster's keys"
                            }
                            _ => "it does not respond",
                        };
                        self.plan.skipped.push(name.to_owned());
                        self.plan.warnings.push(format!(
                            "{name} cannot be reset because {why}; if the machine was wiped or no \
                             longer exists, set state: gone"
                        ));
                    }
                }
                (_, None) => {
                    if member.is_some() {
                        self.add(Phase::RemoveLostMachines, Action::RemoveEtcdMember, machine);
                    }
                    if node.is_some() {
                        self.add(Phase::RemoveLostMachines, Action::DeleteNode, machine);
                    }
                }
            }
        }
    }

    /// Plans the config updates. Returns whether they must wait for the rollout, because the
    /// machines' current versions do not accept the new configs.
    fn plan_configs(&mut self, has_rollout: bool) -> bool {
        let machines = self.inputs.update_order();
        let is_refused = |config: &ConfigState| matches!(config, ConfigState::Refused { .. });
        let defers = has_rollout && machines.iter().any(|(_, found)| is_refused(&found.config));
        for (machine, found) in machines {
            let name = machine.name.as_str();
            let mut updates_later = has_rollout
                && found.held_version.is_some()
                && !self.inputs.goal.except.contains(name);
            match &found.config {
                ConfigState::Differs(_) | ConfigState::Refused { .. } if defers => {
                    updates_later = true;
                }
                ConfigState::Differs(_) => self.add(Phase::Configs, Action::UpdateConfig, machine),
                ConfigState::Refused { .. } => {}
                _ if !found.is_healthy && self.plan.is_running => {
                    self.add(Phase::Configs, Action::Wait, machine);
                }
                _ => {}
            }
            if matches!(found.config, ConfigState::CurrentExceptUnknownSecrets) {
                self.plan.warnings.push(format!(
                    "the agent on {name} is too old to compare secrets; they are sent only with a \
                     config change"
                ));
            }
            if updates_later {
                self.add(Phase::ConfigsAfterRollout, Action::UpdateConfig, machine);
            }
        }
        defers
    }

    fn plan_extensions(&mut self, configs_are_deferred: bool) {
        let phase = if configs_are_deferred {
            Phase::ExtensionsAfterRollout
        } else {
            Phase::Extensions
        };
        for machine in self.inputs.selected_present() {
            if machine
                .configured()
                .is_some_and(|found| !found.extensions.to_send.is_empty())
            {
                self.add(phase, Action::SendExtensions, machine);
            }
        }
    }

    fn plan_enrolments(&mut self, after_rollout: bool) {
        for machine in self.inputs.selected() {
            if !machine.is_present() || !machine.awaits_enrolment() {
                continue;
            }
            let name = machine.name.as_str();
            if self.inputs.goal.replace.contains(name) && self.inputs.survey.member(name).is_some()
            {
                self.add(Phase::RemoveLostMachines, Action::RemoveEtcdMember, machine);
            }
            let phase = match machine.role {
                _ if after_rollout || self.waits_for_arm64_support(machine) => {
                    Phase::EnrolAfterRollout
                }
                Role::Worker => Phase::EnrolWorkers,
                Role::ControlPlane | Role::Etcd => Phase::EnrolControlPlanes,
            };
            self.add(phase, Action::Enrol, machine);
        }
    }

    /// Plans the test of each new control plane that has joined but has not passed the test.
    fn plan_takeover_verification(&mut self) {
        let survey = self.inputs.survey;
        let Some(takeover) = survey
            .takeover
            .as_deref()
            .filter(|found| found.live.is_ok())
        else {
            return;
        };
        // No machine joins before the test, even if -n leaves the untested control plane out.
        let machines = if self.plan.has_action(&[Action::Enrol]) {
            survey.machines.iter().collect()
        } else {
            self.inputs.selected()
        };
        for machine in machines {
            let is_verified = takeover
                .node(&machine.name)
                .is_some_and(|node| node.is_verified);
            if machine.is_configured_control_plane() && !is_verified {
                self.add(Phase::VerifyTakeover, Action::VerifyTakeover, machine);
            }
        }
    }

    fn plan_bootstrap(&mut self) {
        let Inputs {
            goal,
            survey,
            state,
        } = self.inputs;
        if state != ClusterState::New || goal.selected.is_some() || self.inputs.prepares_restore() {
            return;
        }
        // Dedicated etcd machines are bootstrapped separately, before Kubernetes.
        for role in [Role::Etcd, Role::ControlPlane] {
            let machines = survey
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
    }

    fn plan_reboots(&mut self) {
        let mut machines = self.inputs.selected();
        // If a reboot does not repair an unhealthy machine, the run stops before the healthy ones.
        machines.sort_by_key(|machine| machine.configured().is_some_and(|found| found.is_healthy));
        for machine in machines {
            let is_pending = machine.configured().is_some_and(|found| {
                !found.pending_reboot.is_empty() || found.extensions.will_change
            });
            let will_be_pending = machine
                .difference()
                .is_some_and(|one| !one.needs_reboot.is_empty());
            if self.inputs.goal.reboot && machine.is_present() && (is_pending || will_be_pending) {
                self.add(Phase::Reboot, Action::Reboot, machine);
            }
        }
    }

    fn skip_unknown_machines(&mut self) {
        let unknown = self
            .inputs
            .selected_present()
            .filter(|machine| machine.contact_error().is_some());
        self.plan
            .skipped
            .extend(unknown.map(|machine| machine.name.clone()));
    }
}

/// Pool members and the old machines of a takeover count as listed.
fn unlisted_names(survey: &Survey) -> Vec<String> {
    let listed: BTreeSet<_> = survey
        .machines
        .iter()
        .map(|machine| &machine.name)
        .chain(survey.pool_members.iter().map(|member| &member.name))
        .collect();
    let nodes = survey.nodes.iter().flatten().map(|node| &node.name);
    // An old member's name may differ from its machine's.
    let is_on_old_machine = |member: &EtcdMember| {
        let takeover = survey.takeover.iter();
        let mut old = takeover.flat_map(|takeover| &takeover.settings.section.machines);
        old.any(|old| {
            is_member_of_machine(&member.name, &member.peer_urls, &old.name, &[old.address])
        })
    };
    let members = survey.members.iter().flatten();
    let members = members
        .filter(|member| !is_on_old_machine(member))
        .map(|member| &member.name);
    let unlisted = nodes
        .chain(members)
        .filter(|name| !name.is_empty() && !listed.contains(name))
        .filter(|name| {
            survey
                .takeover
                .as_ref()
                .is_none_or(|takeover| takeover.settings.section.machine(name).is_none())
        });
    unlisted
        .cloned()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}
