//! The directory of etcd backups on this machine. Each backup is a snapshot file and a metadata
//! file. An incomplete snapshot has a different extension and is removed by the next run.

use std::fmt;
use std::io::{Error, ErrorKind};
use std::path::PathBuf;

use futures_util::StreamExt;
use machine_plan::backup::is_name;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;

use crate::durable;
use crate::etcd::Snapshot;
use crate::paths;

/// The file extension of a complete snapshot.
const DATA: &str = "db";
const FACTS: &str = "json";
const PART: &str = "part";
const SCRATCH: &str = "proof";

/// The size in bytes of the chunks in which a backup is streamed.
const PIECE: usize = 256 << 10;

/// The directory that holds this machine's etcd backups.
#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

/// The metadata file of a stored etcd backup. Only verified backups have one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The format version of this file. See [`Self::VERSION`].
    pub version: u32,
    /// The backup's name, which is also the stem of its file names.
    pub name: String,
    /// The hostname of the machine whose etcd member provided the snapshot.
    pub machine: String,
    /// When the snapshot was taken, in Unix seconds.
    pub taken: i64,
    /// The etcd revision of the snapshot.
    pub revision: i64,
    /// The number of keys in the snapshot.
    pub keys: i64,
    /// The size of the snapshot file in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the whole snapshot file, in hexadecimal.
    pub sha256: String,
    /// When the backup was verified by a test restore, in Unix seconds.
    pub proven: i64,
    /// When the backup was uploaded to S3, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<i64>,
}

impl Kept {
    /// The current format version of the metadata file.
    pub const VERSION: u32 = 1;
}

impl Default for Folder {
    fn default() -> Self {
        Self::at(paths::BACKUPS)
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.display())
    }
}

impl Folder {
    /// Uses the directory at the given path instead of the default location.
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    /// Returns the path to which a snapshot is written until it has been verified.
    pub fn part(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{PART}"))
    }

    /// Returns the directory for test restores, which run one at a time. Its name omits the machine
    /// name because it contains Unix sockets, whose paths are limited to 107 bytes.
    pub fn scratch(&self) -> PathBuf {
        self.0.join(SCRATCH)
    }

    /// Returns the path of the named backup's snapshot file.
    pub fn data(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{DATA}"))
    }

    fn facts(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{FACTS}"))
    }

    /// Creates the backup directory if it does not exist.
    pub fn make(&self) -> std::io::Result<()> {
        if self.0.is_dir() {
            return Ok(());
        }
        if let Some(above) = self.0.parent() {
            durable::make_directories(above)?;
        }
        durable::make_directory(&self.0, 0o700)
    }

    /// Removes the files that an interrupted run left behind.
    pub fn tidy(&self) -> std::io::Result<()> {
        if self.scratch().exists() {
            durable::remove_all(&self.scratch())?;
        }
        for entry in std::fs::read_dir(&self.0)? {
            let path = entry?.path();
            let ending = path.extension().unwrap_or_default().to_string_lossy();
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let pair = self.data(&name).exists() && self.facts(&name).exists();
            if !is_name(&name) || (matches!(&*ending, DATA | FACTS) && pair) {
                continue;
            }
            durable::remove(&path)?;
        }
        durable::sync(&self.0)
    }

    /// Removes the named backup's partial snapshot, if any, and the test restore directory.
    pub fn forget(&self, name: &str) {
        // The next run removes anything that cannot be removed now.
        let _ = durable::remove_all(&self.scratch());
        let _ = durable::remove(&self.part(name));
    }

    /// Turns a verified partial snapshot into a backup. The metadata is written last, because a
    /// snapshot without metadata does not count as a backup.
    pub fn keep(&self, kept: &Kept) -> std::io::Result<()> {
        durable::rename(&self.part(&kept.name), &self.data(&kept.name))?;
        durable::sync(&self.0)?;
        self.note(kept)
    }

    /// Writes a backup's metadata file atomically.
    pub fn note(&self, kept: &Kept) -> std::io::Result<()> {
        let text = serde_json::to_vec(kept)?;
        durable::replace(&self.facts(&kept.name), &text, 0o600)
    }

    /// Removes a backup. The metadata is removed first, so a listed backup always has its snapshot.
    pub fn remove(&self, name: &str) -> std::io::Result<()> {
        durable::remove(&self.facts(name))?;
        durable::sync(&self.0)?;
        durable::remove(&self.data(name))
    }

    /// Streams the named backup in chunks, each with the number of bytes that remain. Returns
    /// `None` if there is no such backup.
    pub async fn read(&self, name: &str) -> std::io::Result<Option<Snapshot>> {
        if !is_name(name) || !self.facts(name).exists() {
            return Ok(None);
        }
        let file = tokio::fs::File::open(self.data(name)).await?;
        let left = file.metadata().await?.len();
        let parts = futures_util::stream::try_unfold((file, left), async |(mut file, left)| {
            let mut part = vec![0; PIECE];
            let read = file.read(&mut part).await.map_err(|e| e.to_string())?;
            part.truncate(read);
            let left = left.saturating_sub(read as u64);
            Ok((read > 0).then_some(((part, left), (file, left))))
        });
        Ok(Some(parts.boxed()))
    }

    /// Lists all complete backups, newest first.
    pub fn list(&self) -> std::io::Result<Vec<Kept>> {
        let entries = match std::fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == FACTS)
                && let Some(kept) = read(&path)?
                && self.data(&kept.name).exists()
            {
                all.push(kept);
            }
        }
        all.sort_by(|one: &Kept, other| other.name.cmp(&one.name));
        Ok(all)
    }
}

/// Reads a metadata file. Returns `None` if it has another format version, such as one from a newer
/// agent.
fn read(path: &std::path::Path) -> std::io::Result<Option<Kept>> {
    let text = match std::fs::read(path) {
        // The backup was removed after the directory was listed.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let kept: Result<Kept, _> = serde_json::from_slice(&text);
    match kept {
        Ok(kept) if kept.version == Kept::VERSION && is_name(&kept.name) => Ok(Some(kept)),
        Ok(_) => Ok(None),
        Err(error) => Err(Error::other(format!("{}: {error}", path.display()))),
    }
}
