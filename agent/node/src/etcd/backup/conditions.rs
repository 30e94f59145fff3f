//! Reports failed backups and uploads.

use machine_plan::backup::{BackupsSeen, Failure, RunEnd};

use crate::conditions::{Condition, Kind};

/// Returns the conditions for failed backups and uploads. A backup failure clears when any machine
/// has taken a later verified backup.
pub fn conditions(seen: &BackupsSeen) -> Vec<Condition> {
    let last = seen
        .record
        .seen()
        .and_then(|seen| seen.record.last.as_ref());
    let later = |end: &&RunEnd| last.is_none_or(|last| last.taken <= end.at);
    let taking = seen.taking.end.iter().filter(later);
    let taking = taking.flat_map(|end| &end.failed).map(|one| ("etcd", one));
    let sending = seen.sending.end.iter();
    let sending = sending.flat_map(|end| end.unsent.iter().chain(&end.unpruned));
    let wrong = |(object, failure): (&str, &Failure)| {
        Condition::new(Kind::BackupFailed, object, &failure.why).next(&failure.next)
    };
    taking
        .chain(sending.map(|one| ("storage", one)))
        .map(wrong)
        .collect()
}
