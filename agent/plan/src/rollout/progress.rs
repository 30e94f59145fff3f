//! Updates one machine's state in a rollout from the machine's status reports.

use std::time::Duration;

use super::observation::{MachineStatusReport, RequestOutcome};
use super::record::{MachineProgress, MachineUpgradeState, UsedBudget};
use super::{RolloutEffect, RolloutSettings};
use crate::minor_versions::{MinorUpgrade, VersionedComponent};
use crate::release::OsVersion;

/// How many attempts to prepare a machine may fail before the rollout marks the machine as failed.
const MAX_PREPARE_ATTEMPTS: u8 = 5;

/// The rollout-wide facts needed to evaluate one machine's progress in one reconcile pass.
pub(super) struct ProgressContext<'a> {
    pub version: OsVersion,
    /// Whether the rollout has an OS release to stage, rather than only minor version upgrades.
    pub has_release: bool,
    /// The minor version upgrade that this machine is working on. `None` during the OS upgrade.
    pub minor_upgrade: Option<MinorUpgrade>,
    pub options: &'a RolloutSettings,
    pub elapsed_ms: u64,
    pub aborted: bool,
    /// Whether to cancel the upgrades of machines that have not rebooted yet, because the rollout
    /// was aborted or a machine rolled back.
    pub cancel_pending: bool,
    /// Whether other machines have yet to start. If so, a machine that was done and becomes
    /// unhealthy counts as unavailable again.
    pub more_to_come: bool,
    /// Whether no machine with the same role has completed this step yet, which makes this machine
    /// the canary.
    pub first_of_role: bool,
}

/// A change in one machine's progress that affects the rollout as a whole.
pub(super) enum ProgressEvent {
    /// The rollout upgraded the machine, and the machine passed its health checks.
    Upgraded,
    Failed(String),
    RolledBack(String),
    SendRequest(RolloutEffect),
}

/// Updates the machine's state with the outcome of a request that the leader sent earlier.
pub(super) fn on_outcome(
    machine: &mut MachineProgress,
    outcome: &RequestOutcome,
) -> Option<ProgressEvent> {
    match (&mut machine.state, outcome) {
        (MachineUpgradeState::Pending, RequestOutcome::Prepared(generation)) => {
            machine.state = MachineUpgradeState::Prepared {
                generation: *generation,
            };
            machine.set_note("");
        }
        (
            MachineUpgradeState::Pending | MachineUpgradeState::Upgrading { .. },
            RequestOutcome::Refused(why),
        ) => {
            return Some(ProgressEvent::Failed(why.clone()));
        }
        (MachineUpgradeState::Pending, RequestOutcome::TransientFailure(why)) => {
            return count_failed_prepare(machine, why);
        }
        (MachineUpgradeState::Upgrading { accepted, .. }, RequestOutcome::Accepted) => {
            *accepted = true;
            machine.spent = UsedBudget::default();
        }
        (MachineUpgradeState::Upgrading { .. }, RequestOutcome::TransientFailure(why)) => {
            machine.set_note(why)
        }
        _ => {}
    }
    None
}

fn count_failed_prepare(machine: &mut MachineProgress, why: &str) -> Option<ProgressEvent> {
    machine.spent.tries += 1;
    machine.set_note(why);
    (machine.spent.tries >= MAX_PREPARE_ATTEMPTS)
        .then(|| ProgressEvent::Failed(format!("cannot prepare the machine for the upgrade after {MAX_PREPARE_ATTEMPTS} attempts: {why}")))
}

/// Updates the state of a machine that did not respond to the status query.
pub(super) fn on_unreachable(
    machine: &mut MachineProgress,
    why: &str,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let why = format!("the machine is not responding: {why}");
    machine.absent = true;
    match machine.state {
        MachineUpgradeState::Pending | MachineUpgradeState::Prepared { .. } => {
            machine.spent = UsedBudget::default();
            machine.set_note(&why);
            None
        }
        MachineUpgradeState::Done if context.more_to_come => {
            machine.enter_state(MachineUpgradeState::Proving { ordered: false }, &why);
            None
        }
        MachineUpgradeState::Upgrading { .. } | MachineUpgradeState::Proving { .. } => {
            count_unhealthy_time(machine, &why, context)
        }
        MachineUpgradeState::Done | MachineUpgradeState::Failed | MachineUpgradeState::Skipped => {
            None
        }
    }
}

/// Updates the machine's state from its status report.
pub(super) fn on_report(
    machine: &mut MachineProgress,
    report: &MachineStatusReport,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let was_absent = std::mem::take(&mut machine.absent);
    machine.running = Some(report.running);
    if report.running == context.version {
        return match context.minor_upgrade {
            Some(raise) => track_minor_upgrade(machine, report, was_absent, raise, context),
            None => track_health_after_upgrade(machine, report, context),
        };
    }
    if context.minor_upgrade.is_some()
        && !matches!(
            machine.state,
            MachineUpgradeState::Failed | MachineUpgradeState::Skipped
        )
    {
        machine.step = 0;
        return Some(ProgressEvent::Failed(format!(
            "the machine has unexpectedly returned to version {}",
            report.running
        )));
    }
    if !context.has_release && machine.state.is_queued() {
        machine.enter_state(
            MachineUpgradeState::Skipped,
            "the machine runs a different OS version, and the rollout has no release to install",
        );
        return None;
    }
    let rolled_back = report
        .rollback_reason(context.version)
        .map(|why| ProgressEvent::RolledBack(why.to_owned()));
    match machine.state.clone() {
        MachineUpgradeState::Pending | MachineUpgradeState::Prepared { .. }
            if rolled_back.is_some() && !machine.retried =>
        {
            rolled_back
        }
        MachineUpgradeState::Pending
        | MachineUpgradeState::Prepared { .. }
        | MachineUpgradeState::Proving { .. }
        | MachineUpgradeState::Done
            if report.running > context.version && !context.options.downgrade =>
        {
            machine.enter_state(
                MachineUpgradeState::Skipped,
                "the machine already runs a newer version than the rollout's",
            );
            None
        }
        MachineUpgradeState::Pending => track_pending(machine, report, was_absent),
        MachineUpgradeState::Prepared { generation } => {
            track_prepared(machine, generation, report, context)
        }
        // Until the machine has rebooted, a reported rollback belongs to an earlier upgrade.
        MachineUpgradeState::Upgrading { boot, .. }
            if boot != report.boot_id && rolled_back.is_some() =>
        {
            rolled_back
        }
        MachineUpgradeState::Upgrading {
            generation,
            boot,
            accepted,
        } => {
            let accepted = accepted && boot == report.boot_id;
            track_upgrading(machine, generation, accepted, report, context)
        }
        MachineUpgradeState::Proving { .. } | MachineUpgradeState::Done => {
            rolled_back.or_else(|| {
                Some(ProgressEvent::Failed(format!(
                    "the machine has unexpectedly returned to version {}",
                    report.running
                )))
            })
        }
        MachineUpgradeState::Failed | MachineUpgradeState::Skipped => None,
    }
}

/// Tracks a minor version upgrade on a machine that already runs the target OS version. The upgrade
/// is complete when the component itself reports the new minor version.
fn track_minor_upgrade(
    machine: &mut MachineProgress,
    report: &MachineStatusReport,
    was_absent: bool,
    raise: MinorUpgrade,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let finished = matches!(
        machine.state,
        MachineUpgradeState::Failed | MachineUpgradeState::Skipped
    );
    let Some(minors) = &report.minors else {
        return (!finished).then(|| {
            ProgressEvent::Failed(format!(
                "the agent of version {} does not support minor version upgrades",
                report.running
            ))
        });
    };
    let Some(component) = minors.components.get(&raise.part) else {
        return track_health_after_upgrade(machine, report, context);
    };
    if component.desired >= raise.minor {
        let not_ready = (component.reported < Some(raise.minor))
            .then(|| format!("{raise} is not responding yet after its upgrade"));
        return track_health_after_upgrade(
            machine,
            &MachineStatusReport {
                not_ready: not_ready.or_else(|| report.not_ready.clone()),
                ..report.clone()
            },
            context,
        );
    }
    match (machine.state.clone(), &minors.rollback_reason) {
        (MachineUpgradeState::Failed | MachineUpgradeState::Skipped, _) => None,
        (MachineUpgradeState::Pending, _) => track_pending(machine, report, was_absent),
        (MachineUpgradeState::Prepared { generation }, _) => {
            track_prepared(machine, generation, report, context)
        }
        (
            MachineUpgradeState::Upgrading {
                generation,
                boot,
                accepted,
            },
            None,
        )
        | (
            MachineUpgradeState::Upgrading {
                generation,
                boot,
                accepted: accepted @ false,
            },
            _,
        ) => track_upgrading(
            machine,
            generation,
            accepted && boot == report.boot_id,
            report,
            context,
        ),
        (_, why) => {
            let why = why
                .as_deref()
                .unwrap_or("see machinectl events for the reason");
            Some(ProgressEvent::Failed(format!(
                "the minor version upgrade was rolled back to {}: {why}",
                raise.part.format_version(component.desired)
            )))
        }
    }
}

fn track_pending(
    machine: &mut MachineProgress,
    report: &MachineStatusReport,
    was_absent: bool,
) -> Option<ProgressEvent> {
    let busy = report.busy_reason();
    machine.absent = busy.is_some();
    if machine.absent || was_absent {
        machine.set_note(&busy.unwrap_or_default());
    }
    None
}

fn track_prepared(
    machine: &mut MachineProgress,
    generation: u64,
    report: &MachineStatusReport,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    if context.minor_upgrade.is_none() && report.inactive_version != Some(context.version) {
        machine.state = MachineUpgradeState::Pending;
        return count_failed_prepare(
            machine,
            "the staged release is no longer in the machine's inactive slot",
        );
    }
    if report.generation != generation {
        machine.enter_state(
            MachineUpgradeState::Pending,
            "the machine's config has changed and must be checked against the new version again",
        );
        return None;
    }
    let unhealthy_reason = report.unhealthy_reason();
    machine.absent = unhealthy_reason.is_some();
    machine.set_note(&unhealthy_reason.unwrap_or_default());
    None
}

/// Tracks a machine that was asked to upgrade but still runs the old version. `accepted` is whether
/// the machine accepted the request in its current boot.
fn track_upgrading(
    machine: &mut MachineProgress,
    generation: u64,
    accepted: bool,
    report: &MachineStatusReport,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let upgrade = report.operation.as_ref().filter(|order| {
        order.is_upgrade
            || context
                .minor_upgrade
                .is_some_and(|raise| raise.part == VersionedComponent::Kubelet)
    });
    machine.state = MachineUpgradeState::Upgrading {
        generation,
        boot: report.boot_id.clone(),
        accepted: accepted || upgrade.is_some(),
    };
    if let Some(order) = upgrade {
        let options = context.options;
        let limit = options.longest_drain() + Duration::from_secs(options.timeout_seconds.into());
        machine.spent.draining_ms += context.elapsed_ms;
        machine.set_note(&report.busy_reason().unwrap_or_default());
        return if Duration::from_millis(machine.spent.draining_ms) > limit {
            Some(ProgressEvent::Failed(format!(
                "timed out waiting for the machine to drain and reboot: {}",
                machine.note
            )))
        } else {
            context.cancel_pending.then(|| {
                ProgressEvent::SendRequest(RolloutEffect::Cancel {
                    machine: machine.name.clone(),
                    operation_id: order.id.clone(),
                })
            })
        };
    }
    if accepted && !context.cancel_pending {
        let why = report
            .cancel_reason
            .as_deref()
            .unwrap_or("see machinectl events for the reason");
        let order = if context.minor_upgrade.is_some() {
            "reboot"
        } else {
            "upgrade"
        };
        return Some(ProgressEvent::Failed(format!(
            "the machine's {order} was cancelled: {why}"
        )));
    }
    if let Some(why) = report.unhealthy_reason() {
        return count_unhealthy_time(machine, &why, context);
    }
    // The request was lost, refused or dropped by a power failure. Repeat all checks before sending
    // it again.
    let note = match machine.note.as_str() {
        "" => "the machine has not accepted the upgrade request".to_owned(),
        note => note.to_owned(),
    };
    let event = count_unhealthy_time(machine, &note, context);
    if context.minor_upgrade.is_none()
        && report.inactive_version == Some(context.version)
        && report.generation == generation
    {
        machine.state = MachineUpgradeState::Prepared { generation };
    } else {
        machine.state = MachineUpgradeState::Pending;
    }
    event
}

fn track_health_after_upgrade(
    machine: &mut MachineProgress,
    report: &MachineStatusReport,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let ordered = matches!(
        machine.state,
        MachineUpgradeState::Upgrading { .. } | MachineUpgradeState::Proving { ordered: true }
    );
    match (&machine.state, report.unhealthy_reason()) {
        (_, None) => machine.state = MachineUpgradeState::Proving { ordered },
        (MachineUpgradeState::Failed | MachineUpgradeState::Skipped, _) => return None,
        (MachineUpgradeState::Done, _) if !context.more_to_come => return None,
        (_, Some(why)) => {
            machine.state = MachineUpgradeState::Proving { ordered };
            return count_unhealthy_time(machine, &why, context);
        }
    }
    let options = context.options;
    let required_seconds = match ordered && !context.aborted {
        true if context.first_of_role => options.pause_seconds.max(options.canary_seconds),
        true => options.pause_seconds,
        false => 0,
    };
    let healthy_ms = machine
        .spent
        .well_ms
        .map_or(0, |healthy_ms| healthy_ms + context.elapsed_ms);
    if healthy_ms < millis(required_seconds) {
        machine.spent.well_ms = Some(healthy_ms);
        machine.set_note(&format!(
            "the machine is healthy and must stay healthy for {}",
            format_duration(required_seconds)
        ));
        return None;
    }
    machine.enter_state(MachineUpgradeState::Done, "");
    ordered.then_some(ProgressEvent::Upgraded)
}

/// Counts the elapsed time against the machine's timeout, and fails the machine when the timeout is
/// exceeded.
fn count_unhealthy_time(
    machine: &mut MachineProgress,
    why: &str,
    context: &ProgressContext<'_>,
) -> Option<ProgressEvent> {
    let limit = context.options.timeout_seconds;
    machine.spent.unwell_ms += context.elapsed_ms;
    machine.spent.well_ms = None;
    machine.set_note(why);
    (machine.spent.unwell_ms > millis(limit)).then(|| {
        ProgressEvent::Failed(format!("timed out after {}: {why}", format_duration(limit)))
    })
}

fn millis(seconds: u32) -> u64 {
    u64::from(seconds) * 1000
}

fn format_duration(seconds: u32) -> String {
    match seconds {
        3600.. if seconds.is_multiple_of(3600) => format!("{}h", seconds / 3600),
        60.. if seconds.is_multiple_of(60) => format!("{}m", seconds / 60),
        _ => format!("{seconds}s"),
    }
}
