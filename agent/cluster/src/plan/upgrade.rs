//! Decides whether the cluster needs a rollout, and which versions the rollout upgrades to.

use std::collections::BTreeSet;

use machine_config::{Architecture, Role};
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::formats::os_version::OsVersion;

use super::{Action, BlockerKind, Phase, Planner, Step};
use crate::survey::SurveyedMachine;

/// The versions that a rollout changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolloutTarget {
    pub release: Option<OsVersion>,
    pub kubernetes_minor: Option<u16>,
    pub etcd_minor: Option<u16>,
    /// The workers to leave out: those that the file excepts, removes or does not name.
    pub except: Vec<String>,
}

impl Planner<'_> {
    /// Plans the rollout step, and returns whether there is one.
    pub(super) fn plan_rollout(&mut self) -> bool {
        let target = self.outdated_versions();
        let is_needed = target != RolloutTarget::default();
        if self.goal.selected.is_some() {
            if is_needed {
                let warning = "the cluster needs a rollout, which apply starts only without -n";
                self.plan.warnings.push(warning.to_owned());
            }
            return false;
        }
        let (phase, action) = match self.survey.rollout {
            Some(RolloutPhase::Running | RolloutPhase::Held | RolloutPhase::OutsideHours) => {
                (Phase::FollowRollout, Action::FollowRollout)
            }
            _ if !is_needed => return false,
            // An operator must resume the rollout, but a config change may be needed first.
            Some(RolloutPhase::Paused | RolloutPhase::Stopped) => {
                (Phase::Rollout, Action::FollowRollout)
            }
            Some(RolloutPhase::Waiting | RolloutPhase::Aborted | RolloutPhase::Done) | None => {
                self.check_release_architectures();
                let except = self.workers_to_leave_out();
                self.plan.rollout = Some(RolloutTarget { except, ..target });
                (Phase::Rollout, Action::StartRollout)
            }
        };
        let machine = None;
        self.plan.steps.push(Step {
            phase,
            action,
            machine,
        });
        true
    }

    /// Refuses the rollout if a machine that it must upgrade has no release for its architecture.
    fn check_release_architectures(&mut self) {
        let (goal, survey) = (self.goal, self.survey);
        let Some((version, available)) = goal.release.zip(goal.release_architectures.as_ref())
        else {
            return;
        };
        let machines = survey.machines.iter();
        let mut machines =
            machines.filter(|machine| machine.is_present() && !goal.except.contains(&machine.name));
        let missing = machines.find_map(|machine| {
            let found = machine.configured()?;
            let own = found.architecture.own;
            (found.os_version? < version && !available.contains(&own))
                .then_some((&machine.name, own))
        });
        if let Some((name, own)) = missing {
            let message = format!(
                "{name} is {own}, but the cluster file has a release only for {}",
                Architecture::join(available.iter().copied())
            );
            let next = format!("add the release for {own} to release.files");
            self.block(BlockerKind::MissingRelease, Some(name), message, &next);
        }
    }

    /// Whether a new machine must wait for the rollout, because it may be arm64 and a control plane's
    /// agent is too old for that.
    pub(super) fn waits_for_arm64_support(&self, machine: &SurveyedMachine) -> bool {
        self.rollout_adds_arm64_support() && !self.is_needed_for_rollout(machine)
    }

    /// Whether no rollout can start before a machine is enrolled, because the machine replaces a
    /// control plane or is the third etcd member.
    fn is_needed_for_rollout(&self, machine: &SurveyedMachine) -> bool {
        let (survey, name) = (self.survey, machine.name.as_str());
        machine.role != Role::Worker
            && (survey.member(name).is_some()
                || survey.nodes.iter().flatten().any(|node| node.name == name)
                || survey.members.iter().flatten().count() == 2)
    }

    fn rollout_adds_arm64_support(&self) -> bool {
        let (rollout, architectures) = (&self.plan.rollout, &self.goal.release_architectures);
        rollout
            .as_ref()
            .is_some_and(|target| target.release.is_some())
            && architectures
                .as_ref()
                .is_some_and(|all| all.contains(&Architecture::Arm64))
            && self.plan.is_running
            && self.survey.x86_64_only_control_plane().is_some()
    }

    /// Returns the file's versions that some machine does not run yet, and refuses downgrades.
    fn outdated_versions(&mut self) -> RolloutTarget {
        let (goal, mut target) = (self.goal, RolloutTarget::default());
        let mut downgrade = None;
        for machine in self
            .survey
            .machines
            .iter()
            .filter(|machine| machine.is_present())
        {
            let name = machine.name.as_str();
            let Some(found) = machine.configured().filter(|_| !goal.except.contains(name)) else {
                continue;
            };
            let mut newer = None;
            if let Some((running, wanted)) = found.os_version.zip(goal.release) {
                target.release = target.release.or((running < wanted).then_some(wanted));
                newer = (running > wanted).then(|| (format!("version {running}"), "release"));
            }
            if let Some((lowest, highest)) = found.kubernetes_minors {
                let wanted = goal.kubernetes_minor;
                target.kubernetes_minor = target
                    .kubernetes_minor
                    .or((lowest < wanted).then_some(wanted));
                if highest > wanted {
                    newer = Some((
                        format!("Kubernetes v1.{highest}"),
                        "cluster.kubernetesVersion",
                    ));
                }
            }
            if let Some((running, wanted)) = found.etcd_minor.zip(goal.etcd_minor) {
                target.etcd_minor = target.etcd_minor.or((running < wanted).then_some(wanted));
                if running > wanted {
                    newer = Some((format!("etcd 3.{running}"), "rollout.etcd"));
                }
            }
            downgrade = downgrade.or(newer.map(|newer| (name, newer)));
        }
        if let Some((name, (version, field))) = downgrade {
            let message = format!(
                "{name} runs {version}, which is newer than the file's, and apply does not downgrade"
            );
            let next = format!("set {field} to the version that the cluster runs");
            self.block(BlockerKind::Downgrade, Some(name), message, &next);
        }
        target
    }

    /// A rollout covers every Node, so those that the file does not keep must be left out. That is
    /// possible only for workers.
    fn workers_to_leave_out(&mut self) -> Vec<String> {
        let survey = self.survey;
        let kept = survey.machines.iter().filter(|machine| {
            let is_excepted = self.goal.except.contains(&machine.name);
            machine.role != Role::Worker || (machine.is_present() && !is_excepted)
        });
        let kept: BTreeSet<_> = kept.map(|machine| &machine.name).collect();
        let mut except = Vec::new();
        let nodes = survey.nodes.iter().flatten();
        for node in nodes.filter(|node| node.runs_machined && !kept.contains(&node.name)) {
            if node.control_plane {
                let message = format!(
                    "a rollout would upgrade the control plane {}, which the file does not name",
                    node.name
                );
                let next = "add the machine to the cluster file";
                self.block(
                    BlockerKind::UnlistedControlPlane,
                    Some(&node.name),
                    message,
                    next,
                );
            } else {
                except.push(node.name.clone());
            }
        }
        except
    }
}
