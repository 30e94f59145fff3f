//! The steps of a rollout that rotates CAs and keys, and the gate between two passes.
//!
//! The rollout record only orders the work. Whether a pass may start is decided by the leader's own
//! ledger and by fresh reports from all machines, because the record may be forged or restored from
//! a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use machine_config::RotationScope;
use serde::{Deserialize, Serialize};

use super::observation::{MachineAndNodeList, MachineStatusReport};
use super::record::{MachineUpgradeState, Rollout, summarize_names, truncate_note};
use super::step::StepStatus;
use super::{PreflightReply, RolloutRequest, RolloutStep, TrialBootState};
use crate::pki::key_rotation::{RotationApproval, RotationPass};

/// One pass of the rotation of one scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationStep {
    pub scope: RotationScope,
    pub pass: RotationPass,
}

/// How far a machine has come in the rotation to the leader's new keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotationProgress {
    pub pass: RotationPass,
    /// Describes a component that has not loaded the keys of `pass`, if there is one.
    pub pending: Option<String>,
}

/// A machine's progress by scope. A scope is missing if the machine does not have the new keys.
pub type RotationReport = BTreeMap<RotationScope, RotationProgress>;

impl fmt::Display for RotationStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = self.scope;
        match self.pass {
            RotationPass::Staged | RotationPass::Trust => write!(f, "trust the new {scope}"),
            RotationPass::Issue => write!(f, "issue with the new {scope}"),
            RotationPass::Forget => write!(f, "forget the old {scope}"),
        }
    }
}

impl RotationStep {
    pub(super) fn status_on_machine(self, report: &MachineStatusReport) -> StepStatus {
        let Some(scopes) = &report.rotation else {
            return StepStatus::Unsupported(format!(
                "the agent of version {} does not support CA rotation: upgrade the machine first",
                report.running
            ));
        };
        match scopes.get(&self.scope) {
            Some(progress) if progress.pass > self.pass => StepStatus::Applied,
            Some(progress) if progress.pass == self.pass => {
                (progress.pending.clone()).map_or(StepStatus::Applied, StepStatus::Starting)
            }
            _ => StepStatus::NotApplied,
        }
    }

    /// Checks that machines may enter this pass: an administrator has approved the pass, and every
    /// machine runs with the keys of the previous pass. The error explains what holds the pass.
    ///
    /// `approval` must come from the leader's ledger, and `listing` and `reports` must be fresh.
    pub fn check_gate(
        self,
        approval: Option<&RotationApproval>,
        listing: &MachineAndNodeList,
        reports: &BTreeMap<String, Result<MachineStatusReport, String>>,
    ) -> Result<(), String> {
        let Self { scope, pass } = self;
        let Some(approval) = approval.filter(|approval| approval.up_to >= pass) else {
            return Err(format!(
                "the rollout leader has no approval for the {pass} pass of the {scope}: run \
                 machinectl rotate start or machinectl rotate finish again"
            ));
        };
        if pass <= RotationPass::Trust {
            return Ok(());
        }
        let previous = Self {
            scope,
            pass: pass.previous(),
        };
        let machines = listing.machines.iter();
        for machine in machines.filter(|machine| !approval.without.contains(&machine.name)) {
            let why = match reports.get(&machine.name) {
                None => "the rollout leader has not queried the machine".to_owned(),
                Some(Err(why)) => format!("the machine is not responding: {why}"),
                Some(Ok(report)) => match previous.status_on_machine(report) {
                    StepStatus::Applied => continue,
                    StepStatus::NotApplied => "the machine has not entered that pass".to_owned(),
                    StepStatus::Starting(why) | StepStatus::Unsupported(why) => why,
                },
            };
            return Err(format!(
                "the {pass} pass waits for {} to complete the {} pass: {why}",
                machine.name, previous.pass
            ));
        }
        self.check_unmanaged_nodes(listing, &approval.without)
    }

    /// Nodes without an agent keep the old CA's kubelet certificate, which the forget pass invalidates.
    fn check_unmanaged_nodes(
        self,
        listing: &MachineAndNodeList,
        without: &BTreeSet<String>,
    ) -> Result<(), String> {
        let names =
            summarize_names(unmanaged_names(listing).filter(|name| !without.contains(*name)));
        if (self.scope, self.pass) != (RotationScope::Kubernetes, RotationPass::Forget)
            || names.is_empty()
        {
            return Ok(());
        }
        Err(format!(
            "these nodes have no machined agent, and lose access to the cluster unless they have \
             joined again with the new CA: {names}; name them with --without to continue"
        ))
    }
}

/// Names the machines that are between the passes of a rotation. New keys would replace the keys
/// that the leader needs to complete that rotation.
pub fn describe_unfinished_rotation(
    reports: &BTreeMap<String, Result<MachineStatusReport, String>>,
) -> Option<String> {
    let is_unfinished = |report: &MachineStatusReport| {
        let mut scopes = report.rotation.iter().flat_map(BTreeMap::values);
        scopes.any(|scope| matches!(scope.pass, RotationPass::Trust | RotationPass::Issue))
    };
    let unfinished = reports
        .iter()
        .filter(|(_, report)| report.as_ref().is_ok_and(is_unfinished));
    let names = summarize_names(unfinished.map(|(name, _)| name.as_str()));
    (!names.is_empty()).then(|| {
        format!(
            "{names}: an earlier rotation is not finished: complete it with machinectl rotate \
             finish, with the secrets that it uses"
        )
    })
}

/// Returns the names of the nodes without an agent. The list has a version after each name.
fn unmanaged_names(listing: &MachineAndNodeList) -> impl Iterator<Item = &str> {
    let nodes = listing.unmanaged_nodes.iter();
    nodes.filter_map(|node| node.split(' ').next())
}

impl Rollout {
    /// Whether the rollout rotates CAs and keys instead of upgrading machines.
    pub fn rotates_keys(&self) -> bool {
        matches!(self.steps.first(), Some(RolloutStep::KeyRotation(_)))
    }

    /// Creates the record of a rollout that takes each scope in `goals` through all passes up to the
    /// given pass. Machines skip the passes that they have completed, so the new rollout may replace
    /// an earlier rotation's. `request.except` names the nodes that are given up.
    ///
    /// Fails with the list of all failed preflight checks.
    pub fn create_key_rotation(
        request: RolloutRequest,
        goals: &BTreeMap<RotationScope, RotationPass>,
        leader: &str,
        previous: Option<&Self>,
        listing: &MachineAndNodeList,
        replies: &BTreeMap<String, PreflightReply>,
    ) -> Result<Self, Vec<String>> {
        let without: BTreeSet<_> = request.except.iter().cloned().collect();
        let steps = goals.iter().flat_map(|(&scope, &last)| {
            let passes = RotationPass::ALL.into_iter();
            passes
                .filter(move |pass| (RotationPass::Trust..=last).contains(pass))
                .map(move |pass| RotationStep { scope, pass })
        });
        let steps: Vec<_> = steps.collect();
        let unmanaged = steps
            .iter()
            .map(|step| step.check_unmanaged_nodes(listing, &without));
        let mut refused: Vec<_> = unmanaged.filter_map(Result::err).collect();
        if steps.is_empty() {
            refused.push("the request names no pass of a key rotation".to_owned());
        }
        refused.extend(previous.and_then(Self::reason_key_rotation_is_blocked));
        let steps = steps.into_iter().map(RolloutStep::KeyRotation).collect();
        let mut rollout = Self::from_request(
            request,
            steps,
            leader,
            previous,
            listing,
            replies,
            &mut refused,
        );
        rollout.opened = 1;
        for name in &without {
            match rollout
                .machines
                .iter_mut()
                .find(|entry| entry.name == *name)
            {
                Some(entry) if entry.is_worker() => {
                    entry.enter_state(MachineUpgradeState::Skipped, "given up with --without");
                }
                Some(_) => refused.push(format!(
                    "--without cannot give up {name}, which is not a worker: remove the machine \
                     with machinectl etcd remove-member and kubectl delete node"
                )),
                None if unmanaged_names(listing).any(|node| node == name) => {}
                None => refused.push(format!(
                    "--without names {:?}, which is not a node of this cluster",
                    truncate_note(name)
                )),
            }
        }
        refused.extend(rollout.record_rotation_preflight(replies));
        if refused.is_empty() {
            Ok(rollout)
        } else {
            Err(refused)
        }
    }

    /// Returns why a key rotation cannot replace this rollout yet, or `None` if it can.
    pub fn reason_key_rotation_is_blocked(&self) -> Option<String> {
        self.reason_new_rollout_is_blocked()
            .filter(|_| !self.rotates_keys())
    }

    /// Records the machines' replies, and returns the reasons to refuse the rotation.
    fn record_rotation_preflight(
        &mut self,
        replies: &BTreeMap<String, PreflightReply>,
    ) -> Vec<String> {
        let mut refusals: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for entry in self
            .machines
            .iter_mut()
            .filter(|entry| entry.state.is_queued())
        {
            let why = match replies.get(&entry.name) {
                None => continue,
                Some(Err(why)) if entry.is_worker() => {
                    entry.absent = true;
                    entry.set_note(&format!("the machine is not responding: {why}"));
                    continue;
                }
                Some(Err(why)) => format!(
                    "the machine is not responding, and a rotation needs every control plane and etcd machine: {}",
                    truncate_note(why)
                ),
                Some(Ok((report, _))) => {
                    entry.running = Some(report.running);
                    if report.rotation.is_none() {
                        "the agent does not support CA rotation: upgrade the machine first"
                            .to_owned()
                    } else if matches!(report.trial, TrialBootState::InProgress(_)) {
                        "the machine may still roll back its last upgrade: wait for its health checks"
                            .to_owned()
                    } else {
                        continue;
                    }
                }
            };
            refusals.entry(why).or_default().push(entry.name.clone());
        }
        super::start::describe_refusals(&refusals)
    }
}
