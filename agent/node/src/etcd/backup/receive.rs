//! Downloads a snapshot from the local etcd member to a file.

use std::path::Path;
use std::pin::pin;

use futures_util::StreamExt;
use machine_plan::etcd::backup::{BackupFailure, disk_space_failure};
use machine_plan::etcd::snapshot::SnapshotChecksumVerifier;
use machine_plan::storage::disk_space::FileSystemSpace;
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt;

use super::job::BackupJob;
use super::{BackupJobExecutor, backup_failure};

/// The size and digest of a downloaded snapshot.
pub(super) struct DownloadedSnapshot {
    pub(super) bytes: u64,
    pub(super) sha256: String,
}

/// Downloads the local member's snapshot to `path` and syncs it. Fails before writing if the
/// snapshot would leave too little free space.
pub(super) async fn download_snapshot(
    executor: &BackupJobExecutor,
    job: &BackupJob,
    path: &Path,
) -> Result<DownloadedSnapshot, BackupFailure> {
    let write_failure = |error: std::io::Error| {
        backup_failure(format!(
            "cannot write the etcd snapshot to {}: {error}",
            path.display()
        ))
    };
    let addresses = [job.address].into();
    let chunks = executor
        .etcd
        .stream_snapshot(&addresses, Some(&job.peer_url))
        .await;
    let chunks =
        chunks.map_err(|why| backup_failure(format!("cannot get a snapshot from etcd: {why}")))?;
    let mut chunks = pin!(chunks);
    let (mut file, mut verifier) = (None, SnapshotChecksumVerifier::default());
    while let Some(chunk) = chunks.next().await {
        let (chunk, left) = chunk.map_err(|why| {
            backup_failure(format!(
                "the snapshot stream from etcd was interrupted: {why}"
            ))
        })?;
        let file = match &mut file {
            Some(file) => file,
            None => {
                let size = left.saturating_add(chunk.len() as u64);
                if let Some(refused) =
                    disk_space_failure((executor.disk_space)(path).map_err(write_failure)?, size)
                {
                    return Err(refused);
                }
                let mut options = OpenOptions::new();
                let options = options.write(true).create_new(true).mode(0o600);
                file.insert(options.open(path).await.map_err(write_failure)?)
            }
        };
        verifier.hash_chunk(&chunk);
        file.write_all(&chunk).await.map_err(write_failure)?;
    }
    let Some(mut file) = file else {
        return Err(backup_failure("etcd returned an empty snapshot".to_owned()));
    };
    file.flush().await.map_err(write_failure)?;
    file.sync_all().await.map_err(write_failure)?;
    let bytes = verifier.size();
    let sha256 = verifier
        .verify_and_return_sha256()
        .map_err(|why| backup_failure(format!("the snapshot from etcd is corrupt: {why}")))?;
    Ok(DownloadedSnapshot { bytes, sha256 })
}

/// Returns the size and free space of the file system that would hold `path`.
pub(super) fn disk_space_at(path: &Path) -> std::io::Result<FileSystemSpace> {
    let stats = rustix::fs::statvfs(path.parent().unwrap_or(path))?;
    Ok(FileSystemSpace {
        bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        free_files: None,
    })
}
