//! The directory of etcd backups on this machine. Each backup is a snapshot file and a metadata
//! file. An incomplete snapshot has a different extension and is removed by the next run.

use std::fmt;
use std::io::{Error, ErrorKind};
use std::path::PathBuf;

use futures_util::StreamExt;
use machine_plan::etcd::backup::is_backup_name;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;

use crate::durable;
use crate::etcd::SnapshotStream;
use crate::paths;

/// The file extension of a complete snapshot.
const SNAPSHOT_EXTENSION: &str = "db";
const METADATA_EXTENSION: &str = "json";
const PARTIAL_EXTENSION: &str = "part";
const SCRATCH_DIR_NAME: &str = "proof";

/// The size in bytes of the chunks in which a backup is streamed.
const CHUNK_SIZE: usize = 256 << 10;

/// The directory that holds this machine's etcd backups.
#[derive(Debug, Clone)]
pub struct BackupDirectory(PathBuf);

/// The metadata file of a stored etcd backup. Only verified backups have one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    /// The format version of this file. See [`Self::METADATA_FORMAT_VERSION`].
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

impl BackupMetadata {
    /// The current format version of the metadata file.
    pub const METADATA_FORMAT_VERSION: u32 = 1;
}

impl Default for BackupDirectory {
    fn default() -> Self {
        Self::at_path(paths::BACKUPS_DIR)
    }
}

impl fmt::Display for BackupDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.display())
    }
}

impl BackupDirectory {
    /// Uses the directory at the given path instead of the default location.
    pub fn at_path(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    /// Returns the path to which a snapshot is written until it has been verified.
    pub fn partial_path(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{PARTIAL_EXTENSION}"))
    }

    /// Returns the directory for test restores, which run one at a time. Its name omits the machine
    /// name because it contains Unix sockets, whose paths are limited to 107 bytes.
    pub fn test_restore_dir(&self) -> PathBuf {
        self.0.join(SCRATCH_DIR_NAME)
    }

    /// Returns the path of the named backup's snapshot file.
    pub fn snapshot_path(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{SNAPSHOT_EXTENSION}"))
    }

    fn metadata_path(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.{METADATA_EXTENSION}"))
    }

    /// Creates the backup directory if it does not exist.
    pub fn create_if_missing(&self) -> std::io::Result<()> {
        if self.0.is_dir() {
            return Ok(());
        }
        if let Some(parent) = self.0.parent() {
            durable::make_directories(parent)?;
        }
        durable::make_directory(&self.0, 0o700)
    }

    /// Removes the files that an interrupted run left behind.
    pub fn remove_incomplete(&self) -> std::io::Result<()> {
        if self.test_restore_dir().exists() {
            durable::remove_tree_without_sync(&self.test_restore_dir())?;
        }
        for entry in std::fs::read_dir(&self.0)? {
            let path = entry?.path();
            let extension = path.extension().unwrap_or_default().to_string_lossy();
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let pair = self.snapshot_path(&name).exists() && self.metadata_path(&name).exists();
            if !is_backup_name(&name)
                || (matches!(&*extension, SNAPSHOT_EXTENSION | METADATA_EXTENSION) && pair)
            {
                continue;
            }
            durable::remove_without_sync(&path)?;
        }
        durable::sync(&self.0)
    }

    /// Removes the named backup's partial snapshot, if any, and the test restore directory.
    pub fn remove_temporary_files(&self, name: &str) {
        // The next run removes anything that cannot be removed now.
        let _ = durable::remove_tree_without_sync(&self.test_restore_dir());
        let _ = durable::remove_without_sync(&self.partial_path(name));
    }

    /// Turns a verified partial snapshot into a backup. The metadata is written last, because a
    /// snapshot without metadata does not count as a backup.
    pub fn commit_verified_backup(&self, metadata: &BackupMetadata) -> std::io::Result<()> {
        durable::rename_without_sync(
            &self.partial_path(&metadata.name),
            &self.snapshot_path(&metadata.name),
        )?;
        durable::sync(&self.0)?;
        self.write_metadata(metadata)
    }

    /// Writes a backup's metadata file atomically.
    pub fn write_metadata(&self, metadata: &BackupMetadata) -> std::io::Result<()> {
        let text = serde_json::to_vec(metadata)?;
        durable::write_atomically(&self.metadata_path(&metadata.name), &text, 0o600)
    }

    /// Removes a backup. The metadata is removed first, so a listed backup always has its snapshot.
    pub fn remove_backup(&self, name: &str) -> std::io::Result<()> {
        durable::remove_without_sync(&self.metadata_path(name))?;
        durable::sync(&self.0)?;
        durable::remove_without_sync(&self.snapshot_path(name))
    }

    /// Streams the named backup in chunks, each with the number of bytes that remain. Returns
    /// `None` if there is no such backup.
    pub async fn open_snapshot_stream(
        &self,
        name: &str,
    ) -> std::io::Result<Option<SnapshotStream>> {
        if !is_backup_name(name) || !self.metadata_path(name).exists() {
            return Ok(None);
        }
        let file = tokio::fs::File::open(self.snapshot_path(name)).await?;
        let left = file.metadata().await?.len();
        let chunks = futures_util::stream::try_unfold((file, left), async |(mut file, left)| {
            let mut chunk = vec![0; CHUNK_SIZE];
            let read = file.read(&mut chunk).await?;
            chunk.truncate(read);
            let left = left.saturating_sub(read as u64);
            Ok((read > 0).then_some(((chunk, left), (file, left))))
        });
        Ok(Some(chunks.boxed()))
    }

    /// Lists all complete backups, newest first.
    pub fn list_complete_backups(&self) -> std::io::Result<Vec<BackupMetadata>> {
        let entries = match std::fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == METADATA_EXTENSION)
                && let Some(metadata) = read_metadata(&path)?
                && self.snapshot_path(&metadata.name).exists()
            {
                all.push(metadata);
            }
        }
        all.sort_by(|a: &BackupMetadata, b| b.name.cmp(&a.name));
        Ok(all)
    }
}

/// Reads a metadata file. Returns `None` if it has another format version, such as one from a newer
/// agent.
fn read_metadata(path: &std::path::Path) -> std::io::Result<Option<BackupMetadata>> {
    let text = match std::fs::read(path) {
        // The backup was removed after the directory was listed.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let metadata: Result<BackupMetadata, _> = serde_json::from_slice(&text);
    match metadata {
        Ok(metadata)
            if metadata.version == BackupMetadata::METADATA_FORMAT_VERSION
                && is_backup_name(&metadata.name) =>
        {
            Ok(Some(metadata))
        }
        Ok(_) => Ok(None),
        Err(error) => Err(Error::other(format!(
            "cannot parse the etcd backup metadata file {}: {error}",
            path.display()
        ))),
    }
}
