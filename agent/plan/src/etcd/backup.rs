//! Schedules automatic etcd backups: which machine takes the next backup and when, how backups are
//! named, and which are pruned.

mod store;

use std::time::{Duration, UNIX_EPOCH};

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::etcd::membership::{EtcdMember, MemberId};
use crate::formats::time::rfc3339;
use crate::health::probe::Probe;
use crate::storage::disk_space::FileSystemSpace;

pub use store::{S3Target, UploadProgress, UploadRequest, upload_timeout};

/// The maximum time for taking a backup. After this time, systemd stops the backup unit.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(3600);

/// The extra delay for each position in the order of machines. A machine takes a backup only if no
/// machine ahead of it has started one.
const TAKEOVER_DELAY: Duration = Duration::from_secs(600);

/// The delay before a failed backup or upload is retried.
const RETRY_DELAY: Duration = Duration::from_secs(900);

/// The delay before a backup is retried if the cluster has not started yet. Also the delay before
/// the first upload of a boot.
const STARTUP_DELAY: Duration = Duration::from_secs(60);

/// The tolerated clock difference between machines, in seconds.
const MAX_CLOCK_SKEW_SECS: i64 = 300;

/// The backup state that all machines share, stored in one etcd key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedBackupRecord {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// The most recent verified backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastBackup>,
    /// The backup that is in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taking: Option<BackupInProgress>,
}

/// The name and time of the most recent verified etcd backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The backup's name, which contains its timestamp and the machine's name.
    pub name: String,
    /// When the backup was taken, in Unix seconds.
    pub taken: i64,
}

/// Identifies the machine that is currently taking an etcd backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInProgress {
    /// The etcd member of the machine that is taking the backup.
    pub member: MemberId,
    /// When the backup started, in Unix seconds.
    pub since: i64,
}

impl SharedBackupRecord {
    /// The format version that this agent reads and writes.
    pub const VERSION: u32 = 1;

    /// Serializes the record to the JSON that is stored in etcd.
    pub fn to_bytes(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(self)
    }

    /// Parses the JSON that is stored in etcd. Fails on an unknown format version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BackupRecordError> {
        let record: Self = serde_json::from_slice(bytes)?;
        match record.version {
            Self::VERSION => Ok(record),
            other => Err(BackupRecordError::UnsupportedFormat { version: other }),
        }
    }
}

/// The backup record as read from etcd, with the revision that a conditional update needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ObservedBackupRecord {
    pub record: SharedBackupRecord,
    /// The etcd revision of the record's last change.
    pub revision: i64,
}

/// The observed state of etcd backups: the shared record, and this machine's backup and upload
/// runs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedBackups {
    /// The shared backup record, as read from a voting etcd member.
    pub record: Probe<ObservedBackupRecord>,
    /// This machine's runs that take a backup.
    pub backup_runs: LatestBackupRuns,
    /// This machine's runs that upload backups. They are tracked separately because an upload can
    /// take hours on a slow link and must not delay the next backup.
    pub upload_runs: LatestBackupRuns,
}

impl Serialize for ObservedBackups {
    /// Also writes `run` and `last_end`, from the latest run of either kind, for clients that know
    /// only those fields.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let started = |runs: &LatestBackupRuns| runs.last.as_ref().map(|run| run.uptime_at_start);
        let last = if started(&self.upload_runs) > started(&self.backup_runs) {
            &self.upload_runs
        } else {
            &self.backup_runs
        };
        let mut output = serializer.serialize_struct("BackupsSeen", 5)?;
        output.serialize_field("record", &self.record)?;
        output.serialize_field("taking", &self.backup_runs)?;
        output.serialize_field("sending", &self.upload_runs)?;
        output.serialize_field("run", &last.last)?;
        output.serialize_field("last_end", &last.end)?;
        output.end()
    }
}

/// The latest backup or upload runs in the current boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct LatestBackupRuns {
    /// The most recently started run.
    pub last: Option<BackupRun>,
    /// The result of the latest run, or of the previous run while the latest is still in progress.
    pub end: Option<BackupRunResult>,
}

/// One backup or upload run that this machine has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// When the run started, in seconds since boot.
    #[serde(rename = "began")]
    pub uptime_at_start: u64,
    /// The result of the run, or `None` while it is in progress.
    pub ended: Option<BackupRunResult>,
}

/// The result of a finished backup or upload run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRunResult {
    /// When the run ended, in Unix seconds.
    pub at: i64,
    /// The reason why the run produced no verified backup.
    pub failed: Option<BackupFailure>,
    /// The reason why existing backups were not uploaded.
    pub unsent: Option<BackupFailure>,
    /// The reason why old backups were not pruned from the bucket after a successful upload.
    #[serde(default)]
    pub unpruned: Option<BackupFailure>,
    /// The duration of the run in seconds.
    #[serde(default)]
    pub took: u64,
    /// Whether the backup was skipped, because there was no data yet or another machine started
    /// first.
    pub early: bool,
}

/// The cause of a failed backup or upload, with a hint for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// The cause of the failure, in one line.
    pub why: String,
    /// A hint on what the operator can do next.
    pub next: String,
}

/// The backup work that is due on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupTask {
    /// Take a new backup.
    Take,
    /// Upload the backups that have not been uploaded yet.
    Upload,
}

/// The current time, as both wall-clock time and uptime.
#[derive(Debug, Clone, Copy)]
pub struct ClockAndUptime {
    /// This machine's wall-clock time in Unix seconds.
    pub clock: i64,
    /// The time since boot, which clock adjustments do not affect.
    pub uptime: Duration,
}

/// Returns the backup task that this machine should start now, if any. `has_store` is whether S3
/// storage is configured.
pub fn due_backup_task(
    interval: Duration,
    has_store: bool,
    members: &[EtcdMember],
    own: MemberId,
    observed: &ObservedBackups,
    now: ClockAndUptime,
) -> Option<BackupTask> {
    if is_backup_due(interval, members, own, observed, now) {
        return Some(BackupTask::Take);
    }
    (has_store && is_upload_due(observed, now)).then_some(BackupTask::Upload)
}

/// Whether this machine should take a backup now.
///
/// All machines derive the same order from the shared state, with followers before the etcd leader.
/// Each waits a little longer than the previous machine, which will have started by then unless it
/// is down or failing. A wrong clock causes at most one extra backup per interval, never an endless
/// series.
fn is_backup_due(
    interval: Duration,
    members: &[EtcdMember],
    own: MemberId,
    observed: &ObservedBackups,
    now: ClockAndUptime,
) -> bool {
    if let Some(run) = &observed.backup_runs.last {
        let since = now
            .uptime
            .saturating_sub(Duration::from_secs(run.uptime_at_start));
        let pause = match &run.ended {
            None => BACKUP_TIMEOUT + STARTUP_DELAY,
            Some(end) if end.early => STARTUP_DELAY,
            Some(end) if end.failed.is_some() => RETRY_DELAY,
            Some(_) => interval,
        };
        if since < pause {
            return false;
        }
    }
    let Some(rank) = backup_rank(members, own).and_then(|rank| u32::try_from(rank).ok()) else {
        return false;
    };
    let takeover_delay = TAKEOVER_DELAY * rank;
    let record = observed.record.seen().map(|observed| &observed.record);
    let is_active_elsewhere = |taking: &&BackupInProgress| {
        let is_responding = |m: &EtcdMember| m.id == taking.member && m.is_responding();
        taking.member != own
            && members.iter().any(is_responding)
            && age(taking.since, now.clock).is_some_and(|age| age < BACKUP_TIMEOUT)
    };
    if record
        .and_then(|record| record.taking.as_ref())
        .filter(is_active_elsewhere)
        .is_some()
    {
        return false;
    }
    let last = record.and_then(|record| age(record.last.as_ref()?.taken, now.clock));
    match last {
        Some(age) => age >= interval + takeover_delay,
        None => now.uptime >= takeover_delay,
    }
}

/// Whether this machine should upload backups now: after each backup, once per boot for backups
/// left from the previous boot, and after a failed upload. The longer the failed upload ran, the
/// later the retry.
fn is_upload_due(observed: &ObservedBackups, now: ClockAndUptime) -> bool {
    let taken = observed.backup_runs.last.as_ref();
    if taken.is_some_and(|run| run.ended.is_none()) {
        return false;
    }
    let Some(last) = &observed.upload_runs.last else {
        return now.uptime >= STARTUP_DELAY;
    };
    let Some(end) = &last.ended else {
        return false;
    };
    let took = Duration::from_secs(end.took);
    let since = now
        .uptime
        .saturating_sub(Duration::from_secs(last.uptime_at_start) + took);
    let retry_due = end.unsent.is_some() && since >= RETRY_DELAY.max(took / 2);
    retry_due || taken.is_some_and(|run| run.uptime_at_start > last.uptime_at_start)
}

/// Returns the time elapsed since `then`, or `None` if `then` is in the future because a clock was
/// wrong.
fn age(then: i64, now: i64) -> Option<Duration> {
    let age = now.saturating_sub(then);
    (age >= -MAX_CLOCK_SKEW_SECS).then(|| Duration::from_secs(u64::try_from(age).unwrap_or(0)))
}

/// Returns how many etcd members would take a backup before `own`, or `None` if `own` is a learner
/// or is not responding.
fn backup_rank(members: &[EtcdMember], own: MemberId) -> Option<usize> {
    let mut candidates: Vec<_> = members
        .iter()
        .filter(|m| !m.learner && m.is_responding())
        .collect();
    candidates.sort_by_key(|m| (m.leader, m.id));
    candidates.iter().position(|m| m.id == own)
}

const NAME_PREFIX: &str = "etcd-";

/// Returns a backup's name, made of its timestamp and the machine's name, so that names sort by
/// age.
pub fn backup_name(taken: i64, machine: &str) -> String {
    let taken = Duration::from_secs(u64::try_from(taken).unwrap_or_default());
    let taken = rfc3339(UNIX_EPOCH + taken);
    let digits = taken.chars().filter(char::is_ascii_alphanumeric);
    format!("{NAME_PREFIX}{}-{machine}", digits.collect::<String>())
}

/// Whether `name` has the format of a backup name. Files with other names are never read or
/// removed.
pub fn is_backup_name(name: &str) -> bool {
    let shaped = || {
        let (time, machine) = name.strip_prefix(NAME_PREFIX)?.split_once('-')?;
        let (day, hour) = time.strip_suffix('Z')?.split_once('T')?;
        let digits = |text: &str, length| {
            text.len() == length && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        let machine = !machine.is_empty() && machine.bytes().all(plain);
        (digits(day, 8) && digits(hour, 6) && machine).then_some(())
    };
    shaped().is_some()
}

/// Returns the backups to delete so that the newest `keep` remain (at least one). Backups dated
/// after `now` come from a wrong clock, and are the first to be deleted.
pub fn backups_to_prune<'a>(names: &[&'a str], now: i64, keep: usize) -> Vec<&'a str> {
    let later = backup_name(now.saturating_add(1), "");
    let mut ours: Vec<_> = names
        .iter()
        .copied()
        .filter(|name| is_backup_name(name))
        .collect();
    ours.sort_unstable_by(|one, other| {
        let key = |name: &str| name > later.as_str();
        key(one).cmp(&key(other)).then_with(|| other.cmp(one))
    });
    ours.split_off(keep.max(1).min(ours.len()))
}

/// The space reserved for the write-ahead log that etcd's tools create next to a restored database.
/// The log is allocated in 64 MB segments.
const WAL_RESERVE_BYTES: u64 = 192 << 20;

/// Returns a failure if there is not enough disk space to back up a database of this size. The
/// snapshot and its test restore must leave 10% of the file system free, because kubelet evicts
/// pods below that.
pub fn disk_space_failure(space: FileSystemSpace, database: u64) -> Option<BackupFailure> {
    let needed = database.saturating_mul(2).saturating_add(WAL_RESERVE_BYTES);
    let reserve = space.bytes / 10;
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    (space.free_bytes < needed.saturating_add(reserve)).then(|| BackupFailure {
        why: format!(
            "not enough disk space for an etcd backup: it needs {} MiB on /var and must leave {} \
             MiB free, but only {} MiB are free",
            mib(needed),
            mib(reserve),
            mib(space.free_bytes)
        ),
        next: "free up space on /var, keep fewer backups (cluster.etcd.backup.keep), or enlarge \
               the disk"
            .to_owned(),
    })
}

/// The backup record in etcd cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum BackupRecordError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(
        "the etcd backup record has format version {version}, but this agent supports only version 1"
    )]
    UnsupportedFormat { version: u32 },
}

#[cfg(test)]
mod tests;
