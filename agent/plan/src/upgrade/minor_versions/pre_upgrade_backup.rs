//! The etcd backup that must exist before a minor version upgrade.

use std::time::Duration;

use crate::etcd::backup::{BackupFailure, BackupRun, BackupRunResult};

/// The maximum age of a backup that still counts as the pre-upgrade backup.
const MAX_BACKUP_AGE: Duration = Duration::from_secs(900);

/// How long after a failed backup no new backup is started.
const FAILED_BACKUP_COOLDOWN: Duration = Duration::from_secs(30);

/// The state of the etcd backup that must precede a minor version upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PreUpgradeBackupState {
    /// A recent verified backup exists.
    Ready,
    /// A backup is being taken.
    InProgress,
    /// The latest backup has just failed, for this reason.
    Failed(String),
    /// A new backup must be taken.
    Missing,
}

/// Returns the state of the pre-upgrade backup. `verified_at` lists when this machine's backups
/// were verified, in Unix seconds, and `last` is its latest backup run in this boot. Times after
/// `now` are ignored, because they mean that the clock was adjusted.
pub fn pre_upgrade_backup_state(
    verified_at: &[i64],
    last: Option<&BackupRun>,
    now: i64,
) -> PreUpgradeBackupState {
    let within = |time: Duration, since: i64| {
        u64::try_from(now - since).is_ok_and(|age| age < time.as_secs())
    };
    if verified_at.iter().any(|at| within(MAX_BACKUP_AGE, *at)) {
        return PreUpgradeBackupState::Ready;
    }
    match last.map(|run| &run.ended) {
        Some(None) => PreUpgradeBackupState::InProgress,
        Some(Some(BackupRunResult {
            failed: Some(BackupFailure { why, next }),
            at,
            ..
        })) if within(FAILED_BACKUP_COOLDOWN, *at) => {
            PreUpgradeBackupState::Failed(format!("{why}; {next}"))
        }
        _ => PreUpgradeBackupState::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 10_000;

    #[test]
    fn etcd_backup_from_the_last_15_minutes_is_recent_enough_for_an_upgrade() {
        for (backup_times, expected) in [
            (&[][..], PreUpgradeBackupState::Missing),
            (&[NOW - 900], PreUpgradeBackupState::Missing),
            (&[NOW + 1], PreUpgradeBackupState::Missing),
            (&[0, NOW - 899], PreUpgradeBackupState::Ready),
        ] {
            assert_eq!(
                pre_upgrade_backup_state(backup_times, None, NOW),
                expected,
                "{backup_times:?}"
            );
        }
    }

    #[test]
    fn running_backup_is_awaited_and_a_failure_is_reported_before_the_retry() {
        let after = |ended| {
            pre_upgrade_backup_state(
                &[],
                Some(&BackupRun {
                    uptime_at_start: 1,
                    ended,
                }),
                NOW,
            )
        };
        let failed = |at| BackupRunResult {
            at,
            failed: Some(BackupFailure {
                why: "disk full".to_owned(),
                next: "free up space".to_owned(),
            }),
            ..BackupRunResult::default()
        };
        assert_eq!(after(None), PreUpgradeBackupState::InProgress);
        assert_eq!(
            after(Some(failed(NOW - 29))),
            PreUpgradeBackupState::Failed("disk full; free up space".to_owned())
        );
        assert_eq!(
            after(Some(failed(NOW - 30))),
            PreUpgradeBackupState::Missing
        );
    }
}
