//! Plans one reconcile pass of a rollout: updates each machine's progress and chooses the machines
//! to prepare and upgrade next.

use std::borrow::Cow;
use std::time::Duration;

use machine_config::{Architecture, RotationScope};

use super::config_trial::{self, TrialContext};
use super::observation::RolloutObservation;
use super::progress::{self, ProgressContext, ProgressEvent};
use super::record::{
    MachineProgress, MachineUpgradeState, RollbackRecord, Rollout, summarize_names, truncate_note,
};
use super::{RolloutStep, RotationStep};
use crate::formats::api_states::RolloutPhase;

/// The maximum number of machines on which the release is staged at the same time.
const MAX_CONCURRENT_PREPARES: usize = 4;

/// The most time that one pass counts against timeouts. A longer gap means that the cluster was
/// down and no leader could observe it.
const MAX_ELAPSED_PER_PASS: Duration = Duration::from_secs(30);

/// The maximum number of rolled-back versions that the rollout record keeps.
const MAX_ROLLBACK_RECORDS: usize = 16;

/// A request that the rollout's leader sends to a machine. Any request may be lost or delivered
/// twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutEffect {
    /// Runs the preflight checks of the machine's current step. An OS upgrade also stages the
    /// release, and a minor version upgrade also backs up etcd.
    Prepare {
        /// The name of the machine to prepare.
        machine: String,
        /// The generation of the machine's active config.
        generation: u64,
        /// The machine's CPU architecture, which selects the release and the extensions.
        architecture: Architecture,
    },
    /// Starts the action of the machine's current step, such as a reboot into the staged release.
    Upgrade {
        /// The name of the machine to upgrade.
        machine: String,
    },
    /// Cancels an upgrade operation that the machine has not completed.
    Cancel {
        /// The name of the machine that runs the operation.
        machine: String,
        /// The ID of the operation to cancel.
        operation_id: String,
    },
    /// Makes a config that has passed its trial permanent.
    ConfirmConfig {
        /// The name of the machine that has the config on trial.
        machine: String,
        /// The generation of that config.
        generation: u64,
    },
    /// Ends the trial of a config, so that the machine returns to its previous config.
    RevertConfig {
        /// The name of the machine that has the config on trial.
        machine: String,
        /// The generation of that config.
        generation: u64,
    },
}

impl RolloutEffect {
    /// Returns the name of the machine that the request is sent to.
    pub fn machine(&self) -> &str {
        let (Self::Prepare { machine, .. }
        | Self::Upgrade { machine }
        | Self::Cancel { machine, .. }
        | Self::ConfirmConfig { machine, .. }
        | Self::RevertConfig { machine, .. }) = self;
        machine
    }
}

/// The result of planning one reconcile pass of a rollout.
#[derive(Debug, Clone)]
pub struct RolloutPassPlan {
    /// The updated rollout record, which must be stored before any effect is carried out.
    pub rollout: Rollout,
    /// The requests to send to machines after the record has been stored.
    pub effects: Vec<RolloutEffect>,
    /// Whether a machine is ready to start, so the caller must check the gates and plan again.
    pub needs_gate_check: bool,
    /// With `needs_gate_check`, the pass of a key rotation whose gate must be checked as well.
    pub rotation_gate: Option<RotationStep>,
}

/// Plans one reconcile pass of a rollout. The function is pure and total: the same record and
/// observation always give the same plan.
pub fn plan_rollout_pass(previous: &Rollout, observed: &RolloutObservation) -> RolloutPassPlan {
    let observed = &*without_irrelevant_health(previous, observed);
    let mut plan = RolloutPassPlan {
        rollout: previous.clone(),
        effects: Vec::new(),
        needs_gate_check: false,
        rotation_gate: None,
    };
    if let Some(listing) = &observed.listing {
        plan.rollout.sync_machine_list(listing);
    }
    plan.track_machines(observed);
    if plan.rollout.phase.continues_automatically() {
        plan.rollout.advance_steps();
        plan.prepare_machines(observed);
        let (phase, mut message) = plan.start_upgrades(observed);
        if observed.clock_unconfirmed && !previous.options.hours.is_empty() {
            let leader = &previous.leader;
            message += &format!(
                " (warning: --maintenance-window uses the clock of {leader}, which no time server has confirmed)"
            );
        }
        (plan.rollout.phase, plan.rollout.message) = (phase, truncate_note(&message));
    }
    // A config is confirmed only while the gates are open.
    plan.needs_gate_check |= previous.changes_configs()
        && observed.gates.is_none()
        && !previous.options.gates.is_empty()
        && previous
            .machines
            .iter()
            .any(MachineProgress::is_trying_config);
    plan.rollout.update_config_header(previous.phase);
    plan
}

/// Ignores the health of Kubernetes on machines that are rotating the machine API's CA. That
/// rotation restarts nothing, and must also work in a damaged cluster.
///
/// Also skips the stabilization period after a component restart on all but the first machine, if
/// [`RolloutStep::observes_only_first_machine`] allows that. In a config rollout, the config's trial
/// handles the stabilization period.
fn without_irrelevant_health<'a>(
    rollout: &Rollout,
    observed: &'a RolloutObservation,
) -> Cow<'a, RolloutObservation> {
    let mut observed = Cow::Borrowed(observed);
    for machine in &rollout.machines {
        let is_first = rollout.proved.is_empty()
            && matches!(
                machine.state,
                MachineUpgradeState::Upgrading { .. }
                    | MachineUpgradeState::Proving { ordered: true }
            );
        let step = rollout.current_step(machine);
        let restarts_nothing = matches!(step, RolloutStep::KeyRotation(pass) if pass.scope == RotationScope::MachineApi);
        if step.observes_only_first_machine()
            && let Some(Ok(report)) = observed.to_mut().reports.get_mut(&machine.name)
            && (restarts_nothing || (report.is_only_observing && !is_first))
        {
            report.not_ready = None;
        }
        if rollout.changes_configs()
            && let Some(Ok(report)) = observed.to_mut().reports.get_mut(&machine.name)
            && report.is_only_observing
        {
            report.not_ready = None;
        }
    }
    observed
}

impl RolloutPassPlan {
    fn track_machines(&mut self, observed: &RolloutObservation) {
        let rollout = &mut self.rollout;
        // Include a machine that has just become reachable again, because it may start in this same
        // pass.
        let can_start = |entry: &MachineProgress| {
            entry.is_queued_and_not_absent()
                || (entry.state.is_queued()
                    && matches!(observed.reports.get(&entry.name), Some(Ok(report)) if report.unhealthy_reason().is_none()))
        };
        let more_to_come =
            rollout.phase.continues_automatically() && rollout.machines.iter().any(can_start);
        for index in 0..rollout.machines.len() {
            let has_release = rollout.installs_os_release();
            let step = rollout.current_step(&rollout.machines[index]);
            // Without a report, nothing that depends on the architecture is evaluated.
            let architecture = match observed.reports.get(&rollout.machines[index].name) {
                Some(Ok(report)) => report.architecture,
                _ => Architecture::default(),
            };
            let missing_release = rollout.describe_missing_release(architecture);
            let extensions = rollout.extensions_for(architecture).clone();
            let is_first_with_change = rollout.is_first_with_change(&rollout.machines[index]);
            let machine = &mut rollout.machines[index];
            let context = ProgressContext {
                version: rollout.version,
                has_release,
                missing_release,
                step,
                earlier_steps: (rollout.steps.get(..machine.step.saturating_sub(1)))
                    .unwrap_or_default(),
                extensions: &extensions,
                options: &rollout.options,
                elapsed_ms: u64::try_from(observed.elapsed.min(MAX_ELAPSED_PER_PASS).as_millis())
                    .unwrap_or(0),
                aborted: rollout.phase == RolloutPhase::Aborted,
                cancel_pending: rollout.phase == RolloutPhase::Aborted
                    || (rollout.phase == RolloutPhase::Stopped
                        && rollout
                            .fell_back
                            .iter()
                            .any(|entry| entry.version == rollout.version)),
                more_to_come,
                first_of_role: !rollout.proved.contains(&machine.role),
            };
            let outcome_event = observed
                .outcomes
                .get(&machine.name)
                .and_then(|outcome| progress::apply_request_outcome(machine, outcome));
            let event = outcome_event.or_else(|| match observed.reports.get(&machine.name)? {
                report if step == RolloutStep::Config => {
                    let cluster = TrialContext {
                        is_first_with_change,
                        has_healthy_peer: observed.has_healthy_peer(&machine.name),
                        gates: observed.gates.as_ref(),
                    };
                    config_trial::track(machine, report.as_ref(), &context, &cluster)
                }
                Ok(report) => progress::apply_status_report(machine, report, &context),
                Err(why) => progress::on_unreachable(machine, why, &context),
            });
            let why = match event {
                None => continue,
                Some(ProgressEvent::SendRequest(effect)) => {
                    self.effects.push(effect);
                    continue;
                }
                Some(ProgressEvent::Upgraded) => {
                    rollout
                        .proved
                        .extend(context.first_of_role.then_some(machine.role));
                    rollout.record_observed_change(index);
                    rollout.lost_members.clear();
                    continue;
                }
                Some(ProgressEvent::Failed(why)) => why,
                Some(ProgressEvent::RolledBack(why)) => {
                    let all = &mut rollout.fell_back;
                    all.retain(|entry| entry.version != rollout.version);
                    all.insert(
                        0,
                        RollbackRecord {
                            version: rollout.version,
                            machine: machine.name.clone(),
                            why: truncate_note(&why),
                        },
                    );
                    all.truncate(MAX_ROLLBACK_RECORDS);
                    format!(
                        "the machine rolled back to version {}: {why}",
                        machine.running.unwrap_or_default()
                    )
                }
            };
            machine.enter_state(MachineUpgradeState::Failed, &why);
            if !matches!(rollout.phase, RolloutPhase::Stopped | RolloutPhase::Aborted) {
                (rollout.phase, rollout.message) = (
                    RolloutPhase::Stopped,
                    format!("{}: {}", machine.name, machine.note),
                );
            }
        }
    }

    fn prepare_machines(&mut self, observed: &RolloutObservation) {
        let pending = self.rollout.machines.iter().filter(|entry| {
            entry.is_queued_and_not_absent()
                && entry.state == MachineUpgradeState::Pending
                && !observed.preparing.contains(&entry.name)
        });
        let pending = pending.filter(|entry| {
            // The machines have checked their configs before a config rollout was created.
            let step = self.rollout.current_step(entry);
            step != RolloutStep::Config
                && (!step.needs_release() || observed.release_error.is_none())
        });
        let effects = pending.filter_map(|entry| {
            let report = observed.reports.get(&entry.name)?.as_ref().ok()?;
            Some(RolloutEffect::Prepare {
                machine: entry.name.clone(),
                generation: report.generation,
                architecture: report.architecture,
            })
        });
        self.effects
            .extend(effects.take(MAX_CONCURRENT_PREPARES.saturating_sub(observed.preparing.len())));
    }

    /// Starts the upgrade of every machine that may start, and returns the rollout's new phase and
    /// message.
    fn start_upgrades(&mut self, observed: &RolloutObservation) -> (RolloutPhase, String) {
        let next_step = self.rollout.next_machine();
        let rotation_step = match next_step.map(|next| self.rollout.current_step(next)) {
            Some(RolloutStep::KeyRotation(step)) => Some(step),
            _ => None,
        };
        let status = match machines_ready_to_start(&self.rollout, observed) {
            Err(status) => status,
            Ok(next) => match &observed.gates {
                None if !self.rollout.options.gates.is_empty() || rotation_step.is_some() => {
                    (self.needs_gate_check, self.rotation_gate) = (true, rotation_step);
                    (
                        RolloutPhase::Held,
                        "the rollout's --wait-for gates have not been checked yet".to_owned(),
                    )
                }
                Some(Err(why)) => (RolloutPhase::Held, why.clone()),
                _ => {
                    next.into_iter()
                        .for_each(|index| self.request_upgrade(index, observed));
                    (RolloutPhase::Running, String::new())
                }
            },
        };
        let unavailable: Vec<_> = self.rollout.machines_being_upgraded().collect();
        match unavailable[..] {
            [] => status,
            [entry] if !entry.note.is_empty() => (
                RolloutPhase::Running,
                format!("{}: {}", entry.name, entry.note),
            ),
            _ => (
                RolloutPhase::Running,
                format!(
                    "{} machines: {}",
                    if self.rollout.rotates_keys() {
                        "rotating the keys of"
                    } else if self.rollout.changes_configs() {
                        "trying the config on"
                    } else {
                        "upgrading"
                    },
                    summarize_names(unavailable.iter().map(|entry| entry.name.as_str()))
                ),
            ),
        }
    }

    fn request_upgrade(&mut self, index: usize, observed: &RolloutObservation) {
        let machine = &mut self.rollout.machines[index];
        if let (MachineUpgradeState::Prepared { generation }, Some(Ok(report))) =
            (&machine.state, observed.reports.get(&machine.name))
        {
            machine.state = MachineUpgradeState::Upgrading {
                generation: *generation,
                boot: report.boot_id.clone(),
                accepted: false,
            };
            if let Some(config) = &mut machine.config {
                config.had_healthy_peer = observed.has_healthy_peer(&machine.name);
            }
            self.effects.push(RolloutEffect::Upgrade {
                machine: machine.name.clone(),
            });
        }
    }
}

/// Returns the indexes of the machines that may start if the gates are open. If none may start, the
/// error is the rollout's phase and message.
fn machines_ready_to_start(
    rollout: &Rollout,
    observed: &RolloutObservation,
) -> Result<Vec<usize>, (RolloutPhase, String)> {
    let machines = &rollout.machines;
    let names_where = |which: fn(&MachineProgress) -> bool| {
        summarize_names(
            machines
                .iter()
                .filter(|entry| which(entry))
                .map(|entry| entry.name.as_str()),
        )
    };
    let Some(next) = rollout.next_machine() else {
        return Err(
            match (
                names_where(|entry| entry.state.is_queued()),
                names_where(|entry| entry.state == MachineUpgradeState::Skipped),
            ) {
                (absent, _) if !absent.is_empty() && rollout.rotates_keys() => (
                    RolloutPhase::Held,
                    format!(
                        "the pass cannot end until these workers are reachable and healthy: {absent}"
                    ),
                ),
                (absent, _) if !absent.is_empty() && rollout.changes_configs() => (
                    RolloutPhase::Waiting,
                    format!(
                        "these workers get their configs when they are reachable and healthy: {absent}"
                    ),
                ),
                (absent, _) if !absent.is_empty() => (
                    RolloutPhase::Waiting,
                    format!(
                        "waiting for these workers to be reachable and healthy before upgrading them: {absent}"
                    ),
                ),
                (_, skipped) if !skipped.is_empty() => {
                    (RolloutPhase::Done, format!("skipped machines: {skipped}"))
                }
                _ => (RolloutPhase::Done, String::new()),
            },
        );
    };
    let unhealthy_reason = |entry: &MachineProgress| match observed.reports.get(&entry.name) {
        Some(Ok(report)) => report.unhealthy_reason(),
        Some(Err(why)) => Some(format!("the machine is not responding: {why}")),
        None => Some("the rollout leader has not queried the machine's status yet".to_owned()),
    };
    let critical = machines.iter().filter(|entry| !entry.is_worker());
    if let Some((entry, why)) = critical
        .clone()
        .find_map(|entry| Some((entry, unhealthy_reason(entry)?)))
    {
        return Err((RolloutPhase::Held, format!("{}: {why}", entry.name)));
    }

    // Control plane and etcd machines upgrade one at a time, and before any worker.
    let alone = !next.is_worker()
        || critical
            .clone()
            .any(|entry| entry.state.counts_against_max_unavailable());
    let free_slots = if alone {
        1
    } else {
        rollout.max_concurrent_workers()
    }
    .saturating_sub(rollout.machines_being_upgraded().count());
    let ready = |(_, entry): &(usize, &MachineProgress)| {
        matches!(entry.state, MachineUpgradeState::Prepared { .. })
            && unhealthy_reason(entry).is_none()
            && !rollout.waits_for_kubelet_step(entry)
            && (next.is_worker() || entry.name == next.name)
            && (!rollout.rotates_keys() || (entry.step == next.step && entry.role == next.role))
    };
    let mut ready: Vec<_> = machines
        .iter()
        .enumerate()
        .filter(ready)
        .map(|(index, _)| index)
        .collect();
    rollout.retain_safe_config_starts(&mut ready);
    ready.truncate(free_slots);
    // Prepare all available machines before the first reboot, so that a machine that rejects the
    // release is found early.
    let started = !rollout.proved.is_empty() || rollout.machines_being_upgraded().next().is_some();
    let pending = names_where(|entry| {
        entry.is_queued_and_not_absent() && entry.state == MachineUpgradeState::Pending
    });
    if ready.is_empty() || !(started || pending.is_empty()) {
        return Err(match &observed.release_error {
            _ if rollout.rotates_keys() || rollout.changes_configs() => (
                RolloutPhase::Running,
                format!("machine {} is next", next.name),
            ),
            _ if pending.is_empty() => (
                RolloutPhase::Running,
                format!("machine {} will be upgraded next", next.name),
            ),
            _ if matches!(rollout.current_step(next), RolloutStep::Extensions(_)) => (
                RolloutPhase::Running,
                format!("sending the extensions to {pending}"),
            ),
            _ if !rollout.current_step(next).needs_release() => (
                RolloutPhase::Running,
                format!(
                    "running the preflight checks and the etcd backup for the minor version upgrade of {pending}"
                ),
            ),
            Some(why) => (
                RolloutPhase::Held,
                format!(
                    "the rollout leader {} does not have the release: {why}",
                    rollout.leader
                ),
            ),
            None => (
                RolloutPhase::Running,
                format!("staging the release on {pending}"),
            ),
        });
    }
    let windows = &rollout.options.hours;
    if !windows.is_empty()
        && !windows
            .iter()
            .any(|windows| windows.is_open_at(observed.now))
    {
        let windows: Vec<_> = windows.iter().map(ToString::to_string).collect();
        return Err((
            RolloutPhase::OutsideHours,
            format!(
                "waiting for a maintenance window: {}",
                windows.join(", or ")
            ),
        ));
    }
    Ok(ready)
}
