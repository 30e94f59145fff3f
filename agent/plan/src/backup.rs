//! Copies of etcd's data that machines take by themselves: whose turn the next one is, when, what they are called, and
//! which of them go.

mod store;

use std::time::{Duration, UNIX_EPOCH};

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::membership::{Member, MemberId};
use crate::observed::{Probe, Room};
use crate::render::rfc3339;

pub use store::{Progress, Sending, Store, time_for};

/// The longest that taking one may last: then its unit ends it.
pub const LONGEST: Duration = Duration::from_secs(3600);

/// How much later than the one before each further machine begins: only where that one has not.
const TAKES_OVER: Duration = Duration::from_secs(600);

/// After how long one that failed is tried again, or sent again,
const RETRY: Duration = Duration::from_secs(900);

/// and one of a cluster that has not begun yet.
const BEGINS: Duration = Duration::from_secs(60);

/// What clocks of machines may differ by.
const SKEW: i64 = 300;

/// What all machines know of the copies: one key of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// Format of this record: 1.
    pub version: u32,
    /// The last one that was proven.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastBackup>,
    /// Who takes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taking: Option<Taking>,
}

/// A proven one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// What it is called.
    pub name: String,
    /// When it was taken, in Unix seconds.
    pub taken: i64,
}

/// A machine that takes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taking {
    /// Its member.
    pub member: MemberId,
    /// Since when, in Unix seconds.
    pub since: i64,
}

impl BackupRecord {
    /// The format's version.
    pub const VERSION: u32 = 1;

    /// As it is kept.
    pub fn written(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(|e| e.to_string())
    }

    /// Of what is kept.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        let read: Self = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        match read.version {
            Self::VERSION => Ok(read),
            other => Err(format!("its version is {other}, this agent knows 1")),
        }
    }
}

/// The record, and by which of etcd's revisions it can be changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecordSeen {
    /// What it says.
    pub record: BackupRecord,
    /// Of its last change.
    pub revision: i64,
}

/// All that is known of copies here.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct BackupsSeen {
    /// By the word of a member with a vote.
    pub record: Probe<RecordSeen>,
    /// Those that this machine has taken,
    pub taking: Runs,
    /// and what it has sent to storage. That lasts for hours on a slow line, and keeps none from being taken.
    pub sending: Runs,
}

impl Serialize for BackupsSeen {
    /// With `run` and `last_end`, the last of both kinds, for programs that know no other.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let began = |runs: &Runs| runs.last.as_ref().map(|run| run.began);
        let last = if began(&self.sending) > began(&self.taking) {
            &self.sending
        } else {
            &self.taking
        };
        let mut shown = serializer.serialize_struct("BackupsSeen", 5)?;
        shown.serialize_field("record", &self.record)?;
        shown.serialize_field("taking", &self.taking)?;
        shown.serialize_field("sending", &self.sending)?;
        shown.serialize_field("run", &last.last)?;
        shown.serialize_field("last_end", &last.end)?;
        shown.end()
    }
}

/// What was begun in this boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Runs {
    /// The last one,
    pub last: Option<BackupRun>,
    /// and what became of it, or of the one before it while it runs.
    pub end: Option<RunEnd>,
}

/// One that this machine has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// After how many seconds of the boot.
    pub began: u64,
    /// What became of it; none while it runs.
    pub ended: Option<RunEnd>,
}

/// What became of one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnd {
    /// When, in Unix seconds.
    pub at: i64,
    /// Why there is no proven copy of it.
    pub failed: Option<Failure>,
    /// Why what there is was not sent.
    pub unsent: Option<Failure>,
    /// Why older ones are still in the storage, where what there is was sent.
    #[serde(default)]
    pub unpruned: Option<Failure>,
    /// How many seconds it took.
    #[serde(default)]
    pub took: u64,
    /// There is nothing to copy yet, or another machine was quicker.
    pub early: bool,
}

/// What went wrong, and what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// In a line.
    pub why: String,
    /// What a person can do.
    pub next: String,
}

/// What is to be done now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// Take one.
    Take,
    /// Send what was not sent.
    Send,
}

/// When it is.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// By this machine's clock, in Unix seconds.
    pub clock: i64,
    /// How long the boot has lasted, which no clock changes.
    pub up: Duration,
}

/// Whether something is to be done here. `sends`: there is storage for them.
pub fn due(
    interval: Duration,
    sends: bool,
    members: &[Member],
    own: MemberId,
    seen: &BackupsSeen,
    now: Now,
) -> Option<Due> {
    if takes(interval, members, own, seen, now) {
        return Some(Due::Take);
    }
    (sends && must_send(seen, now)).then_some(Due::Send)
}

/// Machines decide by what all of them see: followers go before who leads, and each waits somewhat longer than the one before
/// it, which has begun by then unless it is away or fails. A clock that is wrong costs a copy more in each interval, never one
/// without end.
fn takes(
    interval: Duration,
    members: &[Member],
    own: MemberId,
    seen: &BackupsSeen,
    now: Now,
) -> bool {
    if let Some(run) = &seen.taking.last {
        let since = now.up.saturating_sub(Duration::from_secs(run.began));
        let pause = match &run.ended {
            None => LONGEST + BEGINS,
            Some(end) if end.early => BEGINS,
            Some(end) if end.failed.is_some() => RETRY,
            Some(_) => interval,
        };
        if since < pause {
            return false;
        }
    }
    let Some(before) = before(members, own).and_then(|before| u32::try_from(before).ok()) else {
        return false;
    };
    let patience = TAKES_OVER * before;
    let record = seen.record.seen().map(|seen| &seen.record);
    let others = |taking: &&Taking| {
        let there = |m: &Member| m.id == taking.member && m.answers();
        taking.member != own
            && members.iter().any(there)
            && age(taking.since, now.clock).is_some_and(|age| age < LONGEST)
    };
    if record
        .and_then(|record| record.taking.as_ref())
        .filter(others)
        .is_some()
    {
        return false;
    }
    let last = record.and_then(|record| age(record.last.as_ref()?.taken, now.clock));
    match last {
        Some(age) => age >= interval + patience,
        None => now.up >= patience,
    }
}

/// After each copy, once in a boot for what is left of the one before, and again where it failed: the longer that has taken,
/// the later.
fn must_send(seen: &BackupsSeen, now: Now) -> bool {
    let taken = seen.taking.last.as_ref();
    if taken.is_some_and(|run| run.ended.is_none()) {
        return false;
    }
    let Some(last) = &seen.sending.last else {
        return now.up >= BEGINS;
    };
    let Some(end) = &last.ended else {
        return false;
    };
    let took = Duration::from_secs(end.took);
    let since = now
        .up
        .saturating_sub(Duration::from_secs(last.began) + took);
    let again = end.unsent.is_some() && since >= RETRY.max(took / 2);
    again || taken.is_some_and(|run| run.began > last.began)
}

/// How long ago that was; none where it is still to come, by a clock that was wrong.
fn age(then: i64, now: i64) -> Option<Duration> {
    let age = now.saturating_sub(then);
    (age >= -SKEW).then(|| Duration::from_secs(u64::try_from(age).unwrap_or(0)))
}

/// How many others would take one sooner; none where this member has nothing to copy.
fn before(members: &[Member], own: MemberId) -> Option<usize> {
    let mut may: Vec<_> = members
        .iter()
        .filter(|m| !m.learner && m.answers())
        .collect();
    may.sort_by_key(|m| (m.leader, m.id));
    may.iter().position(|m| m.id == own)
}

const BEGINNING: &str = "etcd-";

/// What a copy is called: when it was taken, and by whom. So they sort by their age.
pub fn name(taken: i64, machine: &str) -> String {
    let taken = Duration::from_secs(u64::try_from(taken).unwrap_or_default());
    let taken = rfc3339(UNIX_EPOCH + taken);
    let digits = taken.chars().filter(char::is_ascii_alphanumeric);
    format!("{BEGINNING}{}-{machine}", digits.collect::<String>())
}

/// Whether a name is one of ours: nothing else is ever read or removed.
pub fn is_name(name: &str) -> bool {
    let shaped = || {
        let (time, machine) = name.strip_prefix(BEGINNING)?.split_once('-')?;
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

/// Which of them go, where so many are kept: the oldest. Those that were taken after `now`, by their names, are of a clock
/// that was wrong, and go first.
pub fn superfluous<'a>(names: &[&'a str], now: i64, keep: usize) -> Vec<&'a str> {
    let later = name(now.saturating_add(1), "");
    let mut ours: Vec<_> = names.iter().copied().filter(|name| is_name(name)).collect();
    ours.sort_unstable_by(|one, other| {
        let key = |name: &str| name > later.as_str();
        key(one).cmp(&key(other)).then_with(|| other.cmp(one))
    });
    ours.split_off(keep.max(1).min(ours.len()))
}

/// Where etcd's programs put what they write beside a database: logs are made in pieces of 64 MB.
const LOGS: u64 = 192 << 20;

/// Why a database of this size is not copied here: the copy, and what it is restored to for its proof, must leave a tenth
/// of the file system free: below that kubelet would end pods.
pub fn lacks_room(room: Room, database: u64) -> Option<Failure> {
    let needed = database.saturating_mul(2).saturating_add(LOGS);
    let left = room.bytes / 10;
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    (room.free_bytes < needed.saturating_add(left)).then(|| Failure {
        why: format!(
            "no room: it needs {} MiB of /var and leaves {} MiB free, and {} MiB are free now",
            mib(needed),
            mib(left),
            mib(room.free_bytes)
        ),
        next:
            "free space on /var, keep fewer copies (cluster.etcd.backup.keep), or enlarge the disk"
                .to_owned(),
    })
}

#[cfg(test)]
mod tests;
