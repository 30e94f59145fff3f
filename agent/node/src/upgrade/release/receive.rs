//! Receives the parts of a release from a workstation or a control plane machine.

use std::path::Path;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt};
use machine_plan::upgrade::release::ReleaseManifest;
use machined_proto::v1::PrepareUpgradeRequest;
use machined_proto::v1::prepare_upgrade_request::Part;
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use super::RECEIVED_MANIFEST_FILE;
use crate::durable;

/// How long the sender may be idle before the upload fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A release could not be received. `E` is the error type of the stream that delivers the release.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError<E> {
    #[error("{0}")]
    Transport(E),
    #[error(
        "the transfer of the OS release to this machine timed out: no data was received for {} s",
        IDLE_TIMEOUT.as_secs()
    )]
    IdleTimeout,
    #[error("the release upload ended early: the release file may be truncated")]
    Truncated,
    #[error(
        "release part {part} does not match its signed checksum: the release file may be damaged"
    )]
    ChecksumMismatch { part: String },
    #[error("cannot store the release: {0}")]
    Store(std::io::Error),
    #[error("{0}")]
    EncodeManifest(serde_json::Error),
}

/// Stores each part in `dir` and verifies it against the manifest, then marks the release as
/// received. Calls `on_progress` whenever the percentage increases.
pub async fn receive_release<E>(
    dir: &Path,
    manifest: &ReleaseManifest,
    blobs: impl Stream<Item = Result<Vec<u8>, E>> + Unpin,
    on_progress: impl Fn(u32),
) -> Result<(), ReceiveError<E>> {
    let received = write_parts(dir, manifest, blobs, on_progress).await;
    if received.is_err() {
        // The parts would use the space that the next attempt needs.
        let _ = std::fs::remove_dir_all(dir);
    }
    received
}

async fn write_parts<E>(
    dir: &Path,
    manifest: &ReleaseManifest,
    mut blobs: impl Stream<Item = Result<Vec<u8>, E>> + Unpin,
    on_progress: impl Fn(u32),
) -> Result<(), ReceiveError<E>> {
    // Remove any earlier release to free its space.
    let _ = std::fs::remove_dir_all(dir);
    durable::make_directories(dir).map_err(ReceiveError::Store)?;
    let (total, mut done, mut reported) = (manifest.total_bytes().max(1), 0, 0);
    let mut rest = Vec::new();
    for part in &manifest.parts {
        let path = dir.join(&part.name);
        let mut file = File::create(&path).await.map_err(ReceiveError::Store)?;
        let (mut digest, mut left) = (Sha256::new(), part.bytes);
        while left > 0 {
            if rest.is_empty() {
                rest = next_chunk(&mut blobs).await?;
            }
            let taken = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
            digest.update(&rest[..taken]);
            file.write_all(&rest[..taken])
                .await
                .map_err(ReceiveError::Store)?;
            rest.drain(..taken);
            left -= taken as u64;
            done += taken as u64;
            let percent = u32::try_from(done * 100 / total).unwrap_or(100);
            if percent > reported {
                reported = percent;
                on_progress(percent);
            }
        }
        if HEXLOWER.encode(&digest.finalize()) != part.sha256 {
            return Err(ReceiveError::ChecksumMismatch {
                part: part.name.clone(),
            });
        }
        // Only `flush` reports an error from the last write.
        file.flush().await.map_err(ReceiveError::Store)?;
        file.sync_all().await.map_err(ReceiveError::Store)?;
    }
    let received = serde_json::to_vec(manifest).map_err(ReceiveError::EncodeManifest)?;
    durable::write_atomically(&dir.join(RECEIVED_MANIFEST_FILE), &received, 0o600)
        .map_err(ReceiveError::Store)
}

/// Returns the release data in an upload message. The result is empty if the message is another
/// header.
pub fn extract_release_chunk(message: PrepareUpgradeRequest) -> Vec<u8> {
    match message.part {
        Some(Part::Blob(blob)) => blob,
        _ => Vec::new(),
    }
}

async fn next_chunk<E>(
    blobs: &mut (impl Stream<Item = Result<Vec<u8>, E>> + Unpin),
) -> Result<Vec<u8>, ReceiveError<E>> {
    let next = tokio::time::timeout(IDLE_TIMEOUT, blobs.next())
        .await
        .map_err(|_| ReceiveError::IdleTimeout)?;
    let next = next.transpose().map_err(ReceiveError::Transport)?;
    next.filter(|blob| !blob.is_empty())
        .ok_or(ReceiveError::Truncated)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use futures_util::stream;

    use super::*;
    use crate::testing::{Scratch, manifest};

    #[tokio::test]
    async fn accepts_any_chunk_size_but_rejects_corrupt_or_truncated_release() {
        let scratch = Scratch::new();
        let folder = scratch.path().join("release");
        let (usr, kernel) = (vec![1; 1000], vec![2; 37]);
        let manifest = ReleaseManifest::parse(&manifest("1.2.0", &usr, &kernel)).unwrap();
        let all = [&usr[..], &kernel].concat();
        let chunks = |bytes: &[u8], chunk_size: usize| {
            stream::iter(
                bytes
                    .chunks(chunk_size)
                    .map(|blob| Ok::<_, Infallible>(blob.to_vec()))
                    .collect::<Vec<_>>(),
            )
        };
        for chunk_size in [1, 999, 1001, 5000] {
            let last = Cell::new(0);
            receive_release(&folder, &manifest, chunks(&all, chunk_size), |percent| {
                last.set(percent)
            })
            .await
            .unwrap();
            assert_eq!(std::fs::read(folder.join("kernel.efi")).unwrap(), kernel);
            assert!(folder.join(RECEIVED_MANIFEST_FILE).exists());
            assert_eq!(last.get(), 100);
        }
        let mut corrupted = all.clone();
        corrupted[1010] ^= 1;
        for (bytes, expected) in [
            (
                &corrupted[..],
                "kernel.efi does not match its signed checksum",
            ),
            (&all[..1020], "upload ended early"),
        ] {
            let error = receive_release(&folder, &manifest, chunks(bytes, 100), drop)
                .await
                .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(!folder.exists());
        }
    }
}
