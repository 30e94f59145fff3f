//! Decides which steps make a cluster match its file, and what forbids them. Planning is pure.

mod charts;
mod data_loss;
mod extensions;
mod guards;
mod outcome;
mod outdated_files;
mod rollout_warnings;
mod takeover;
#[cfg(test)]
mod tests;
mod unhealthy;
mod upgrade;

use std::collections::BTreeSet;

use crate::file::MachineState;
use machine_config::{Architecture, Role};
use machine_plan::formats::os_version::OsVersion;
use serde::Serialize;

use crate::survey::{ConfigState, Found, Survey, SurveyedMachine};
use guards::ClusterState;
pub use upgrade::RolloutTarget;

/// The versions in the cluster file, and the options on the command line.
#[derive(Debug, Clone, Default)]
pub struct Goal {
    pub release: Option<OsVersion>,
    /// The CPU architectures of the release files. `None` if one is unknown until it is downloaded.
    pub release_architectures: Option<BTreeSet<Architecture>>,
    pub kubernetes_minor: u16,
    pub etcd_minor: Option<u16>,
    /// The workers that rollouts leave out.
    pub except: BTreeSet<String>,
    /// The gates of `rollout.waitFor`.
    pub gates: BTreeSet<String>,
    pub has_maintenance_windows: bool,
    /// The machines that `-n` selects. `None` selects all machines.
    pub selected: Option<BTreeSet<String>>,
    pub bootstrap: bool,
    pub replace: BTreeSet<String>,
    /// The machines that may be installed although a disk has an installation.
    pub erase_installation: BTreeSet<String>,
    /// The machines that are removed or gone although they are the Kubernetes API endpoint.
    pub removed_endpoints: BTreeSet<String>,
    /// The time of the file's revision, if it is known.
    pub revision: Option<jiff::Timestamp>,
    pub allow_older_revision: bool,
    pub drop_revocations: bool,
    pub reboot: bool,
    pub allow_two_voters: bool,
    /// The names of the file's charts, in any state.
    pub charts: BTreeSet<String>,
    /// Whether enrolment codes are available, from a terminal or from console logs.
    pub can_read_codes: bool,
    /// The name and level of each extension file.
    pub extension_files: Vec<(String, String)>,
}

/// The phases of `apply`, in order. The cluster is surveyed again after each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    FollowRollout,
    RemoveLostMachines,
    Configs,
    Extensions,
    VerifyTakeover,
    EnrolControlPlanes,
    Bootstrap,
    EnrolWorkers,
    Rollout,
    ConfigsAfterRollout,
    ExtensionsAfterRollout,
    EnrolAfterRollout,
    Reboot,
    Reset,
    FinalWait,
}

/// The kinds of step. The serialized names are part of the JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    RemoveEtcdMember,
    DeleteNode,
    UpdateConfig,
    SendExtensions,
    /// Waits until a machine is healthy, and changes nothing.
    Wait,
    Enrol,
    Bootstrap,
    StartRollout,
    FollowRollout,
    Reboot,
    Reset,
    SaveSnapshot,
    VerifyTakeover,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub phase: Phase,
    pub action: Action,
    /// The machine's name. `None` for a rollout.
    pub machine: Option<String>,
}

impl Step {
    fn machine_in<'a>(&self, survey: &'a Survey) -> Option<&'a SurveyedMachine> {
        survey.machine(self.machine.as_deref()?)
    }
}

/// The reasons for which `apply` changes nothing. The serialized names are part of the JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BlockerKind {
    Unreachable,
    Untrusted,
    ConfigRefused,
    NeedsBootstrap,
    ClusterLost,
    NameTaken,
    NamesUnknown,
    NeedsCode,
    StillResponds,
    Downgrade,
    MissingRelease,
    UnlistedControlPlane,
    MissingExtension,
    ExtensionsFailed,
    AlreadyInstalled,
    EndpointRemoved,
    OlderRevision,
    RevocationDropped,
    SecretsOutdated,
    ChartDropped,
    TakeoverUnreachable,
    TakeoverKeys,
    TakeoverSubnets,
    TakeoverIssuer,
    TakeoverVersion,
    TakeoverEtcd,
    TakeoverEncryption,
    TakeoverEndpoint,
    TakeoverMachines,
    TakeoverNotRetired,
    TakeoverTwoVoters,
    TakeoverBootstrap,
    TakeoverLastControlPlane,
    TakeoverUnfinished,
    TakeoverSecurity,
    TakeoverDns,
    TakeoverPodNetwork,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Blocker {
    pub kind: BlockerKind,
    pub machine: Option<String>,
    pub message: String,
    pub next: String,
}

#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// If there is any blocker, no step may be carried out.
    pub blockers: Vec<Blocker>,
    /// The versions that the `StartRollout` step upgrades to.
    pub rollout: Option<RolloutTarget>,
    /// The selected machines whose state is unknown, and which therefore get no step.
    pub skipped: Vec<String>,
    /// Whether steps for workers were left out because another worker is unreachable.
    pub holds_workers: bool,
    /// The Nodes and etcd members that the file does not name. They are never changed.
    pub unlisted: Vec<String>,
    pub warnings: Vec<String>,
    /// Whether Kubernetes has been bootstrapped, so that machines can become healthy.
    pub is_running: bool,
}

impl Plan {
    /// Returns the steps of the first phase. In a takeover, the phase ends when one control plane
    /// has joined, so that the cluster is checked again before the next one joins.
    pub fn first_phase(&self) -> &[Step] {
        let mut phases = self.steps.chunk_by(|a, b| a.phase == b.phase);
        let steps = phases.next().unwrap_or_default();
        match steps {
            [first, _, ..] if first.action == Action::SaveSnapshot => &steps[..2],
            _ => steps,
        }
    }

    /// Whether the plan bootstraps the cluster, or enrols a machine before any rollout.
    pub fn is_adding_machines(&self) -> bool {
        let phases = Phase::EnrolControlPlanes..=Phase::EnrolWorkers;
        self.steps.iter().any(|step| phases.contains(&step.phase))
    }

    /// Whether any step changes a machine or the cluster.
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| step.action != Action::Wait)
    }
}

/// Returns the steps that make the surveyed cluster match the goal.
pub fn plan(goal: &Goal, survey: &Survey) -> Plan {
    let state = guards::cluster_state(survey);
    let mut planner = Planner {
        goal,
        survey,
        state,
        plan: Plan {
            unlisted: unlisted_names(survey),
            is_running: state == ClusterState::Running,
            ..Plan::default()
        },
    };
    let has_rollout = planner.plan_rollout();
    planner.plan_removals();
    let defers_configs = planner.plan_configs(has_rollout);
    planner.plan_extensions(defers_configs);
    planner.plan_enrolments(defers_configs);
    planner.plan_takeover_verification();
    planner.check_contact();
    planner.plan_bootstrap();
    planner.plan_reboots();
    planner.check_failed_extensions();
    planner.check_revision();
    planner.check_revocations();
    planner.check_dropped_charts();
    planner.hold_workers();
    planner.postpone_needless_waits();
    planner.plan.steps.sort_by_key(|step| step.phase);
    planner.check_names();
    planner.check_endpoint();
    planner.check_previous_endpoint();
    planner.check_installations();
    planner.warn_about_changed_gates();
    planner.warn_about_ignored_windows();
    planner.plan_takeover();
    let mut plan = planner.plan;
    // Machines reboot during a rollout, so the rest is evaluated only after the rollout.
    if plan
        .steps
        .first()
        .is_some_and(|step| step.phase == Phase::FollowRollout)
    {
        plan.blockers.clear();
    }
    // Outdated secrets come first, because they cause other blockers.
    if let Some(blocker) = outdated_files::secrets_blocker(survey) {
        plan.blockers.insert(0, blocker);
    }
    plan
}

struct Planner<'a> {
    goal: &'a Goal,
    survey: &'a Survey,
    state: ClusterState,
    plan: Plan,
}

impl<'a> Planner<'a> {
    /// Returns the selected machines: etcd machines, control planes, then workers.
    fn selected(&self) -> Vec<&'a SurveyedMachine> {
        let names = self.goal.selected.as_ref();
        let machines = self.survey.machines.iter();
        let mut machines: Vec<_> = machines
            .filter(|machine| names.is_none_or(|names| names.contains(&machine.name)))
            .collect();
        machines.sort_by_key(|machine| role_rank(machine.role));
        machines
    }

    fn add(&mut self, phase: Phase, action: Action, machine: &SurveyedMachine) {
        self.plan.steps.push(Step {
            phase,
            action,
            machine: Some(machine.name.clone()),
        });
    }

    fn block(&mut self, kind: BlockerKind, machine: Option<&str>, message: String, next: &str) {
        self.plan.blockers.push(Blocker {
            kind,
            machine: machine.map(str::to_owned),
            message,
            next: next.to_owned(),
        });
    }

    fn plan_removals(&mut self) {
        let mut machines = self.selected();
        machines.retain(|machine| !machine.is_present());
        machines.sort_by_key(|machine| std::cmp::Reverse(role_rank(machine.role)));
        for machine in machines {
            let name = machine.name.as_str();
            let (node, member) = (self.survey.node(name), self.survey.member(name));
            let was_reset = node.is_some_and(|node| !node.reset_operation.is_empty());
            let lists_are_known = self.survey.nodes.is_ok()
                && (machine.role == Role::Worker || self.survey.members.is_ok());
            match (machine.state, machine.configured()) {
                (MachineState::Gone, Some(_)) => self.block(
                    BlockerKind::StillResponds,
                    Some(name),
                    format!("{name} is marked as gone, but it still responds"),
                    "set state: removed to drain and reset the machine",
                ),
                (_, Some(found)) => {
                    self.add(Phase::Reset, Action::Reset, machine);
                    for warning in &found.reset_warnings {
                        self.plan.warnings.push(format!("{name}: {warning}"));
                    }
                }
                (_, None) if !lists_are_known && self.state == ClusterState::Running => {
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
                            "{name} cannot be reset because {why}; if the machine was wiped or no longer exists, set state: gone"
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
        let machines = self
            .selected()
            .into_iter()
            .filter(|machine| machine.is_present());
        let mut machines: Vec<_> = machines
            .filter_map(|machine| Some((machine, machine.configured()?)))
            .collect();
        // Repair unhealthy machines first, and wait for the other unhealthy ones, so that a rerun
        // does not carry a bad setting past the machine on which it failed.
        machines.sort_by_cached_key(|(machine, found)| {
            (
                found.is_healthy || self.follows_control_planes(machine),
                role_rank(machine.role),
                found.is_healthy,
                machine.difference().is_none(),
            )
        });
        let is_refused = |config: &ConfigState| matches!(config, ConfigState::Refused { .. });
        let defers = has_rollout && machines.iter().any(|(_, found)| is_refused(&found.config));
        for (machine, found) in machines {
            let name = machine.name.as_str();
            let mut updates_later =
                has_rollout && found.held_version.is_some() && !self.goal.except.contains(name);
            match &found.config {
                ConfigState::Differs(_) | ConfigState::Refused { .. } if defers => {
                    updates_later = true;
                }
                ConfigState::Differs(_) => self.add(Phase::Configs, Action::UpdateConfig, machine),
                ConfigState::Refused { reason } => self.block(
                    BlockerKind::ConfigRefused,
                    Some(name),
                    reason.clone(),
                    "correct the cluster file",
                ),
                _ if !found.is_healthy && self.plan.is_running => {
                    self.add(Phase::Configs, Action::Wait, machine);
                }
                _ => {}
            }
            if matches!(found.config, ConfigState::CurrentExceptUnknownSecrets) {
                self.plan.warnings.push(format!(
                    "the agent on {name} is too old to compare secrets; they are sent only with a config change"
                ));
            }
            if updates_later {
                self.add(Phase::ConfigsAfterRollout, Action::UpdateConfig, machine);
            }
        }
        defers
    }

    fn plan_enrolments(&mut self, after_rollout: bool) {
        for machine in self.selected() {
            if !machine.is_present() || !machine.awaits_enrolment() {
                continue;
            }
            let name = machine.name.as_str();
            if self.goal.replace.contains(name) && self.survey.member(name).is_some() {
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
            if matches!(machine.found, Found::AwaitingWithCode) && !self.goal.can_read_codes {
                self.block(
                    BlockerKind::NeedsCode,
                    Some(name),
                    format!("{name} shows an enrolment code, and there is no terminal to enter it"),
                    "pass --consoles DIR, or give the machine a bundle with machinectl gen seed",
                );
            }
        }
    }

    fn plan_reboots(&mut self) {
        let mut machines = self.selected();
        // If a reboot does not repair an unhealthy machine, the run stops before the healthy ones.
        machines.sort_by_key(|machine| machine.configured().is_some_and(|found| found.is_healthy));
        for machine in machines {
            let is_pending = machine.configured().is_some_and(|found| {
                !found.pending_reboot.is_empty() || found.extensions.will_change
            });
            let will_be_pending = machine
                .difference()
                .is_some_and(|one| !one.needs_reboot.is_empty());
            if self.goal.reboot && machine.is_present() && (is_pending || will_be_pending) {
                self.add(Phase::Reboot, Action::Reboot, machine);
            }
        }
    }
}

fn role_rank(role: Role) -> u8 {
    match role {
        Role::Etcd => 0,
        Role::ControlPlane => 1,
        Role::Worker => 2,
    }
}

fn unlisted_names(survey: &Survey) -> Vec<String> {
    let listed: BTreeSet<_> = survey
        .machines
        .iter()
        .map(|machine| &machine.name)
        .collect();
    let nodes = survey.nodes.iter().flatten().map(|node| &node.name);
    let members = survey.members.iter().flatten().map(|member| &member.name);
    let unlisted = nodes
        .chain(members)
        .filter(|name| !name.is_empty() && !listed.contains(name));
    unlisted
        .cloned()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// The advice for removing the machine that is the cluster's endpoint.
pub const MOVE_ENDPOINT_HINT: &str = "change the endpoint first (docs/operations/endpoint.md), or give the address to a new control plane";
