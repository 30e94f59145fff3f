//! The etcd backup that must exist before a minor version upgrade.

use std::time::Duration;

use crate::backup::{BackupRun, Failure, RunEnd};

/// The maximum age of a backup that still counts as the pre-upgrade backup.
const FRESH: Duration = Duration::from_secs(900);

/// How long after a failed backup no new backup is started.
const FAILED: Duration = Duration::from_secs(30);

/// The state of the etcd backup that must precede a minor version upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FreshCopy {
    /// A recent verified backup exists.
    There,
    /// A backup is being taken.
    OnItsWay,
    /// The latest backup has just failed, for this reason.
    Failed(String),
    /// A new backup must be taken.
    Missing,
}

/// Returns the state of the pre-upgrade backup. `verified_at` lists when this machine's backups
/// were verified, in Unix seconds, and `last` is its latest backup run in this boot. Times after
/// `now` are ignored, because they mean that the clock was adjusted.
pub fn fresh_copy(proven: &[i64], last: Option<&BackupRun>, now: i64) -> FreshCopy {
    let within = |time: Duration, since: i64| {
        u64::try_from(now - since).is_ok_and(|age| age < time.as_secs())
    };
    if proven.iter().any(|at| within(FRESH, *at)) {
        return FreshCopy::There;
    }
    match last.map(|run| &run.ended) {
        Some(None) => FreshCopy::OnItsWay,
        Some(Some(RunEnd {
            failed: Some(Failure { why, next }),
            at,
            ..
        })) if within(FAILED, *at) => FreshCopy::Failed(format!("{why}; {next}")),
        _ => FreshCopy::Missing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 10_000;

    #[test]
    fn a_copy_of_the_last_quarter_of_an_hour_will_do() {
        for (proven, expected) in [
            (&[][..], FreshCopy::Missing),
            (&[NOW - 900], FreshCopy::Missing),
            (&[NOW + 1], FreshCopy::Missing),
            (&[0, NOW - 899], FreshCopy::There),
        ] {
            assert_eq!(fresh_copy(proven, None, NOW), expected, "{proven:?}");
        }
    }

    #[test]
    fn one_is_taken_at_a_time_and_a_failure_is_told_before_the_next() {
        let after = |ended| fresh_copy(&[], Some(&BackupRun { began: 1, ended }), NOW);
        let failed = |at| RunEnd {
            at,
            failed: Some(Failure {
                why: "disk full".to_owned(),
                next: "free up space".to_owned(),
            }),
            ..RunEnd::default()
        };
        assert_eq!(after(None), FreshCopy::OnItsWay);
        assert_eq!(
            after(Some(failed(NOW - 29))),
            FreshCopy::Failed("disk full; free up space".to_owned())
        );
        assert_eq!(after(Some(failed(NOW - 30))), FreshCopy::Missing);
    }
}
