//! The `backup` stage, which starts an etcd backup when one is due. A separate process takes the
//! backup.

use super::context::StageContext;
use super::etcd_address::find_local_member_by_id_or_name;
use crate::etcd::backup::{BackupTask, ClockAndUptime, due_backup_task};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Starts an etcd backup if one is due. This stage never blocks, because nothing on the machine
/// depends on it; a failed backup is reported as a condition.
pub(super) fn plan_etcd_backup_if_due(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    let operation_open = observed
        .orders
        .etcd
        .seen()
        .is_some_and(|operation| !operation.done);
    let (Some(interval), Some(members)) = (
        ctx.desired.etcd.backup_interval,
        observed.etcd.members.seen(),
    ) else {
        return Verdict::Settled;
    };
    let Some(own) = find_local_member_by_id_or_name(ctx, members)
        .filter(|_| !operation_open && !observed.orders.going_down)
    else {
        return Verdict::Settled;
    };
    let now = ClockAndUptime {
        clock: ctx.now,
        uptime: observed.host.up,
    };
    let record_revision = match &observed.etcd.backups.record {
        Probe::Seen(seen) => Some(seen.revision),
        Probe::Absent => Some(0),
        Probe::Unreadable(_) => None,
    };
    match due_backup_task(
        interval,
        ctx.desired.etcd.backup_sends,
        members,
        own.id,
        &observed.etcd.backups,
        now,
    ) {
        Some(due) => Verdict::from_actions(vec![Action::BackUpEtcd {
            id: own.id,
            take: due == BackupTask::Take,
            over: record_revision,
        }]),
        None => Verdict::Settled,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::etcd::backup::{BackupRun, LatestBackupRuns, ObservedBackups};
    use crate::health::probe::Probe;
    use crate::reconcile::observed::ObservedState;
    use crate::reconcile::stage::Stage;
    use crate::reconcile::stages::etcd::tests::{describe_verdict, desired_at, members};
    use crate::reconcile::stages::plan_single_stage;

    type Change = fn(&mut ObservedState, ObservedBackups);

    #[test]
    fn backup_needs_an_interval_live_etcd_membership_no_running_backup_and_no_shutdown() {
        let mut desired = desired_at("192.0.2.9", None);
        let mut observed = ObservedState::default();
        observed.etcd.members = Probe::Seen(members(&["1 own own 90", "2 b b 90"]));
        let planned = |desired: &_, observed: &ObservedState| {
            describe_verdict(
                &plan_single_stage(Stage::Backup, desired, observed, 1_800_000_000).unwrap(),
            )
        };
        assert_eq!(planned(&desired, &observed), "Settled");
        desired.etcd.backup_interval = Some(Duration::from_secs(3600));
        assert_eq!(planned(&desired, &observed), "take an etcd backup");
        let runs = ObservedBackups {
            backup_runs: LatestBackupRuns {
                last: Some(BackupRun {
                    uptime_at_start: 0,
                    ended: None,
                }),
                end: None,
            },
            ..ObservedBackups::default()
        };
        let changes: [(&str, Change); 4] = [
            ("the machine is shutting down", |o, _| {
                o.orders.going_down = true
            }),
            ("no etcd member responds", |o, _| {
                o.etcd.members = Probe::Unreadable("off".to_owned())
            }),
            ("a backup is already running", |o, runs| {
                o.etcd.backups = runs
            }),
            ("the machine is not an etcd member", |o, _| {
                o.etcd.members = Probe::Seen(members(&["2 b b 90"]));
            }),
        ];
        for (case, change) in changes {
            let mut observed = observed.clone();
            change(&mut observed, runs.clone());
            assert_eq!(planned(&desired, &observed), "Settled", "{case}");
        }
    }
}
