//! Reports failed backups and uploads.

use machine_plan::etcd::backup::{BackupFailure, BackupRunResult, ObservedBackups};

use crate::conditions::{Condition, ConditionKind};

/// Returns the conditions for failed backups and uploads. A backup failure clears when any machine
/// has taken a later verified backup.
pub fn backup_conditions(observed: &ObservedBackups) -> Vec<Condition> {
    let last = observed
        .record
        .seen()
        .and_then(|observed| observed.record.last.as_ref());
    let is_current = |result: &&BackupRunResult| last.is_none_or(|last| last.taken <= result.at);
    let backup_failures = observed.backup_runs.end.iter().filter(is_current);
    let backup_failures = backup_failures
        .flat_map(|result| &result.failed)
        .map(|one| ("etcd", one));
    let upload_failures = observed.upload_runs.end.iter();
    let upload_failures =
        upload_failures.flat_map(|result| result.unsent.iter().chain(&result.unpruned));
    let to_condition = |(object, failure): (&str, &BackupFailure)| {
        Condition::new(ConditionKind::BackupFailed, object, &failure.why)
            .with_next_step(&failure.next)
    };
    backup_failures
        .chain(upload_failures.map(|one| ("storage", one)))
        .map(to_condition)
        .collect()
}
