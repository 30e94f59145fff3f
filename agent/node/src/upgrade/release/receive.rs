//! Receives the parts of a release from a workstation or a control plane machine. Errors are
//! returned to the sender as gRPC statuses.

use std::path::Path;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt};
use machine_plan::release::Manifest;
use machined_proto::v1::PrepareUpgradeRequest;
use machined_proto::v1::prepare_upgrade_request::Part;
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tonic::Status;

use super::RECEIVED;
use crate::durable;

/// How long the sender may be idle before the upload fails.
const SILENCE: Duration = Duration::from_secs(60);

/// Stores each part in `dir` and verifies it against the manifest, then marks the release as
/// received. Calls `on_progress` whenever the percentage increases.
pub async fn receive(
    folder: &Path,
    manifest: &Manifest,
    blobs: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
    came: impl Fn(u32),
) -> Result<(), Status> {
    let received = write_parts(folder, manifest, blobs, came).await;
    if received.is_err() {
        // The parts would use the space that the next attempt needs.
        let _ = std::fs::remove_dir_all(folder);
    }
    received
}

async fn write_parts(
    folder: &Path,
    manifest: &Manifest,
    mut blobs: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
    came: impl Fn(u32),
) -> Result<(), Status> {
    let failed = |e: std::io::Error| Status::internal(format!("cannot store the release: {e}"));
    // Remove any earlier release to free its space.
    let _ = std::fs::remove_dir_all(folder);
    durable::make_directories(folder).map_err(failed)?;
    let (all, mut done, mut told) = (manifest.bytes().max(1), 0, 0);
    let mut rest = Vec::new();
    for part in &manifest.parts {
        let path = folder.join(&part.name);
        let mut file = File::create(&path).await.map_err(failed)?;
        let (mut digest, mut left) = (Sha256::new(), part.bytes);
        while left > 0 {
            if rest.is_empty() {
                rest = next(&mut blobs).await?;
            }
            let taken = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
            digest.update(&rest[..taken]);
            file.write_all(&rest[..taken]).await.map_err(failed)?;
            rest.drain(..taken);
            left -= taken as u64;
            done += taken as u64;
            let percent = u32::try_from(done * 100 / all).unwrap_or(100);
            if percent > told {
                told = percent;
                came(percent);
            }
        }
        if HEXLOWER.encode(&digest.finalize()) != part.sha256 {
            let why = format!(
                "release part {} does not match its signed checksum: the release file may be damaged",
                part.name
            );
            return Err(Status::invalid_argument(why));
        }
        // Only `flush` reports an error from the last write.
        file.flush().await.map_err(failed)?;
        file.sync_all().await.map_err(failed)?;
    }
    let received = serde_json::to_vec(manifest).map_err(|e| Status::internal(e.to_string()))?;
    durable::replace(&folder.join(RECEIVED), &received, 0o600).map_err(failed)
}

/// Returns the release data in an upload message. The result is empty if the message is another
/// header.
pub fn blob(message: PrepareUpgradeRequest) -> Vec<u8> {
    match message.part {
        Some(Part::Blob(blob)) => blob,
        _ => Vec::new(),
    }
}

async fn next(
    blobs: &mut (impl Stream<Item = Result<Vec<u8>, Status>> + Unpin),
) -> Result<Vec<u8>, Status> {
    let silent = |_| {
        Status::deadline_exceeded(format!(
            "no release data was received for {} s",
            SILENCE.as_secs()
        ))
    };
    let next = tokio::time::timeout(SILENCE, blobs.next())
        .await
        .map_err(silent)?;
    let next = next.transpose()?.filter(|blob| !blob.is_empty());
    next.ok_or_else(|| Status::invalid_argument("the release upload ended early: the release file may be truncated"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::stream;

    use super::*;
    use crate::testing::{Scratch, manifest};

    #[tokio::test]
    async fn only_what_was_signed_is_kept_however_it_is_cut() {
        let scratch = Scratch::new();
        let folder = scratch.path().join("release");
        let (one, two) = (vec![1; 1000], vec![2; 37]);
        let manifest = Manifest::read(&manifest("1.2.0", &one, &two)).unwrap();
        let all = [&one[..], &two].concat();
        let sent = |bytes: &[u8], step: usize| {
            stream::iter(
                bytes
                    .chunks(step)
                    .map(|blob| Ok(blob.to_vec()))
                    .collect::<Vec<_>>(),
            )
        };
        for step in [1, 999, 1001, 5000] {
            let last = Cell::new(0);
            receive(&folder, &manifest, sent(&all, step), |percent| {
                last.set(percent)
            })
            .await
            .unwrap();
            assert_eq!(std::fs::read(folder.join("kernel.efi")).unwrap(), two);
            assert!(folder.join(RECEIVED).exists());
            assert_eq!(last.get(), 100);
        }
        let mut turned = all.clone();
        turned[1010] ^= 1;
        for (bytes, why) in [
            (&turned[..], "kernel.efi does not match its signed checksum"),
            (&all[..1020], "upload ended early"),
        ] {
            let told = receive(&folder, &manifest, sent(bytes, 100), drop)
                .await
                .unwrap_err();
            assert!(told.message().contains(why), "{told}");
            assert!(!folder.exists());
        }
    }
}
