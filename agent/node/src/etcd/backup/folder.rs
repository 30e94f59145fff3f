//! Where copies of etcd's data are kept on this machine: each a file, and beside it what is known of it. What is not whole
//! has another name, and goes with the next run.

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

/// How files end: the data, what is known of it, and what is not whole.
const DATA: &str = "db";
const FACTS: &str = "json";
const PART: &str = "part";
const SCRATCH: &str = "proof";

/// How much of one is given at once.
const PIECE: usize = 256 << 10;

/// The folder.
#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

/// What is known of a copy. All that are listed are proven.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// Format of this: 1.
    pub version: u32,
    /// What it is called.
    pub name: String,
    /// Whose member it was copied from.
    pub machine: String,
    /// When it was taken, in Unix seconds.
    pub taken: i64,
    /// etcd's, in it.
    pub revision: i64,
    /// How many keys are in it.
    pub keys: i64,
    /// How long it is.
    pub bytes: u64,
    /// Hexadecimal, of the whole file.
    pub sha256: String,
    /// When it was restored and read.
    pub proven: i64,
    /// When it was sent to storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<i64>,
}

impl Kept {
    /// The format's version.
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
    /// This one; tests bring their own.
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    /// Where a copy is written that is not whole yet.
    pub fn part(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{PART}"))
    }

    /// Where one is restored to, at a time. Sockets are in it, whose paths have 107 bytes at most: no machine's name is.
    pub fn scratch(&self) -> PathBuf {
        self.0.join(SCRATCH)
    }

    /// Where it is.
    pub fn data(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{DATA}"))
    }

    fn facts(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{FACTS}"))
    }

    /// Makes the folder where it is missing.
    pub fn make(&self) -> std::io::Result<()> {
        if self.0.is_dir() {
            return Ok(());
        }
        if let Some(above) = self.0.parent() {
            durable::make_directories(above)?;
        }
        durable::make_directory(&self.0, 0o700)
    }

    /// Takes away what a run has left that was cut short.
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

    /// Takes away what is left of one that was not kept, and of the proof of one that was.
    pub fn forget(&self, name: &str) {
        // What cannot be removed now is by the next run.
        let _ = durable::remove_all(&self.scratch());
        let _ = durable::remove(&self.part(name));
    }

    /// Makes a part a copy. Its facts come last: without them it is none.
    pub fn keep(&self, kept: &Kept) -> std::io::Result<()> {
        durable::rename(&self.part(&kept.name), &self.data(&kept.name))?;
        durable::sync(&self.0)?;
        self.note(kept)
    }

    /// Writes down what is known of one.
    pub fn note(&self, kept: &Kept) -> std::io::Result<()> {
        let text = serde_json::to_vec(kept)?;
        durable::replace(&self.facts(&kept.name), &text, 0o600)
    }

    /// Removes one. It is none any more before its data goes.
    pub fn remove(&self, name: &str) -> std::io::Result<()> {
        durable::remove(&self.facts(name))?;
        durable::sync(&self.0)?;
        durable::remove(&self.data(name))
    }

    /// One of them, part after part, with how much is still to come; none where there is none of that name.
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

    /// All that are whole, the newest first.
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

/// One that a later agent has written in another way is none of this one's.
fn read(path: &std::path::Path) -> std::io::Result<Option<Kept>> {
    let text = match std::fs::read(path) {
        // It was just removed.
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
