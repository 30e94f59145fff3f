//! Reports failed backups and uploads.

use machine_plan::backup::{BackupFailure, BackupRunResult, ObservedBackups};

use crate::conditions::{Condition, ConditionKind};

/// Returns the conditions for failed backups and uploads. A backup failure clears when any machine
/// has taken a later verified backup.
pub fn backup_conditions(observed: &ObservedBackups) -> Vec<Condition> {
    let last = observed
        .record
        .seen()
        .and_then(|observed| observed.record.last.as_ref());
    let is_current = |end: &&BackupRunResult| last.is_none_or(|last| last.taken <= end.at);
    let taking = observed.backup_runs.end.iter().filter(is_current);
    let taking = taking.flat_map(|end| &end.failed).map(|one| ("etcd", one));
    let sending = observed.upload_runs.end.iter();
    let sending = sending.flat_map(|end| end.unsent.iter().chain(&end.unpruned));
    let to_condition = |(object, failure): (&str, &BackupFailure)| {
        Condition::new(ConditionKind::BackupFailed, object, &failure.why)
            .with_next_step(&failure.next)
    };
    taking
        .chain(sending.map(|one| ("storage", one)))
        .map(to_condition)
        .collect()
}
