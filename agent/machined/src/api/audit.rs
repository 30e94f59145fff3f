//! The audit log: one line of JSON for every mutating API call. The line is on disk before the
//! caller receives a success response.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use machine_node::conditions::{Condition, Kind, Source};
use machine_node::time::now_ms;
use serde::Serialize;
use tonic::Status;

use super::budget::{Budget, Rate};
use super::peer::Peer;
use crate::status::Board;

/// The file size, in bytes, at which the log is rotated before the next write.
const ROTATE_AT: u64 = 1 << 20;

/// The number of rotated files to keep. `audit.log.1` is the newest.
const KEPT: u32 = 4;

/// The maximum length of a logged error message, in characters. It keeps long lists of config
/// problems out of the log.
const RESULT_LIMIT: usize = 300;

/// The rate limit for logging denied calls, so that an unauthorized client cannot push other
/// entries out of the log. It allows about 400 kB a day, of the 5 MB in all five files.
const REFUSALS: Rate = Rate {
    burst: 60.0,
    pause: Duration::from_secs(60),
};

/// One audit log entry. It has no field that could hold a config or a secret.
#[derive(Debug, Clone, Serialize)]
pub struct Record {
    time_ms: i64,
    by: String,
    role: &'static str,
    remote: String,
    method: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    result: String,
}

impl Record {
    /// Creates the entry for a successful call of `method` by `peer`.
    pub fn new(peer: &Peer, method: &str) -> Self {
        Self {
            time_ms: now_ms(),
            by: peer.by(),
            role: peer.role_word(),
            remote: peer.remote().to_string(),
            method: method
                .chars()
                .filter(|c| !c.is_control())
                .take(64)
                .collect(),
            object: None,
            generation: None,
            result: "ok".to_owned(),
        }
    }

    /// Sets the object that the call acted on.
    pub fn object(mut self, object: impl Into<String>) -> Self {
        self.object = Some(object.into());
        self
    }

    /// Sets the config generation that the call created.
    pub fn generation(mut self, generation: u64) -> Self {
        self.generation = Some(generation);
        self
    }

    /// Marks the call as denied or failed, with the given status.
    pub fn refused(mut self, status: &Status) -> Self {
        let why: String = status.message().chars().take(RESULT_LIMIT).collect();
        self.result = format!("{:?}: {why}", status.code());
        self
    }
}

/// A shared handle for writing to the audit log.
#[derive(Clone)]
pub struct Audit(Arc<Inner>);

struct Inner {
    path: PathBuf,
    board: Arc<Board>,
    writer: Mutex<()>,
    refusals: Mutex<Refusals>,
}

/// Rate-limits the logging of denied calls, and counts the calls suppressed since the last logged
/// one.
struct Refusals {
    budget: Budget,
    silent: u64,
}

impl Refusals {
    /// Returns the number of suppressed entries if a new entry may be logged now, and otherwise
    /// `None`.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if !self.budget.take(now) {
            self.silent += 1;
            return None;
        }
        Some(std::mem::take(&mut self.silent))
    }
}

impl Audit {
    /// Creates an audit log at `path`. Each entry is also emitted as an event on the status board.
    pub fn new(path: &Path, board: Arc<Board>) -> Self {
        Self(Arc::new(Inner {
            path: path.to_owned(),
            board,
            writer: Mutex::default(),
            refusals: Mutex::new(Refusals {
                budget: Budget::new(REFUSALS, Instant::now()),
                silent: 0,
            }),
        }))
    }

    /// Appends an entry, which is on disk when this returns. A failure raises the `AuditUnwritable`
    /// condition.
    pub async fn append(&self, record: Record) -> io::Result<()> {
        let inner = Arc::clone(&self.0);
        let work = tokio::task::spawn_blocking(move || inner.append(&record));
        let done = work.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        let wrong = done.as_ref().err().map(|why| {
            let message = format!("cannot write an audit log entry: {why}");
            Condition::new(Kind::AuditUnwritable, "audit log", message)
        });
        self.0
            .board
            .set_conditions(Source::Audit, wrong.into_iter().collect());
        done
    }

    /// Logs a change that has been made. Returns an error for the caller if the entry cannot be
    /// written.
    pub async fn confirm(&self, record: Record) -> Result<(), Status> {
        let generation = record
            .generation
            .map(|number| format!(" as generation {number}"));
        self.append(record).await.map_err(|error| {
            let generation = generation.unwrap_or_default();
            Status::internal(format!(
                "the change was applied{generation}, but writing the audit log failed: {error}"
            ))
        })
    }

    /// Logs a call that was denied, unless the rate limit for denied calls is exceeded.
    pub async fn refuse(&self, mut record: Record) {
        let refusals = self.0.refusals.lock();
        let taken = refusals
            .unwrap_or_else(PoisonError::into_inner)
            .take(Instant::now());
        let Some(silent) = taken else { return };
        if silent > 0 {
            record.result += &format!(" ({silent} earlier denied calls were not logged)");
        }
        self.note(record).await;
    }

    /// Logs an entry and ignores write errors. This is for events that happen regardless, such as a
    /// denied call or the reboot of a machine with a full disk.
    pub async fn note(&self, record: Record) {
        // `append` has already reported any failure as a condition.
        let _ = self.append(record).await;
    }
}

impl Inner {
    fn append(&self, record: &Record) -> io::Result<()> {
        let told = match record.generation {
            Some(generation) => format!(
                "{} by {}: generation {generation}",
                record.method, record.by
            ),
            None => format!("{} by {}: {}", record.method, record.by, record.result),
        };
        // Emit the event first, because it reaches the journal even when the disk is full.
        self.board.emit(
            "audit",
            record.object.as_deref().unwrap_or(&record.method),
            told,
        );
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        let _one_writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        self.rotate()?;
        let (mut file, is_new) = self.open()?;
        if torn(&file)? {
            line.insert(0, b'\n');
        }
        file.write_all(&line)?;
        file.sync_data()?;
        if is_new {
            self.sync_directory()
        } else {
            Ok(())
        }
    }

    fn open(&self) -> io::Result<(File, bool)> {
        let is_new = !self.path.exists();
        if let (true, Some(directory)) = (is_new, self.path.parent()) {
            std::fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&self.path)?;
        Ok((file, is_new))
    }

    fn rotate(&self) -> io::Result<()> {
        match std::fs::metadata(&self.path) {
            Ok(facts) if facts.len() >= ROTATE_AT => {}
            _ => return Ok(()),
        }
        for age in (1..KEPT).rev() {
            match std::fs::rename(self.aside(age), self.aside(age + 1)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        std::fs::rename(&self.path, self.aside(1))?;
        self.sync_directory()
    }

    fn aside(&self, age: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{age}"));
        name.into()
    }

    fn sync_directory(&self) -> io::Result<()> {
        let directory = self.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        File::open(directory)?.sync_all()
    }
}

/// Whether the file ends in a partial line, which a power failure can leave. The next entry must
/// then start on a new line.
fn torn(file: &File) -> io::Result<bool> {
    let mut last = [b'\n'];
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    Ok(last != [b'\n'])
}

#[cfg(test)]
mod tests;
