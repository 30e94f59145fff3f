//! Fills a control plane's release cache, from the client that starts a rollout or from the other
//! control planes.

use std::sync::Arc;

use anyhow::ensure;
use futures_util::{Stream, StreamExt};
use machine_config::Role;
use machine_node::ledger::ConfigEntry;
use machine_node::upgrade::rollout::{ReleaseCache, ReleaseCacheWriter, RolloutClient};
use machine_plan::rollout::Rollout;
use machine_plan::upgrade::release::ReleaseManifest;
use machined_proto::v1::UpgradeWish;
use tonic::Status;

/// How long a client may be idle while it uploads a release that the rollout does not need.
const IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// A release in a request to start a rollout. Its signature has not been verified.
pub struct OfferedRelease {
    pub head: UpgradeWish,
    pub manifest: ReleaseManifest,
}

impl OfferedRelease {
    pub(super) fn is_needed_by(&self, rollout: &Rollout) -> bool {
        rollout.releases().contains_key(&self.manifest.architecture)
    }
}

/// Returns the digests of the rollout's releases that are not in the cache.
pub(super) fn missing_digests(cache: &ReleaseCache, rollout: &Rollout) -> Vec<String> {
    let digests = rollout.releases().into_values();
    let missing = digests.filter(|digest| cache.find_by_digest(digest).is_none());
    missing.map(str::to_owned).collect()
}

/// Caches those of the uploaded releases that the rollout needs.
pub(super) async fn receive_releases(
    cache: &ReleaseCacheWriter,
    offered: &[OfferedRelease],
    rollout: &Rollout,
    mut blobs: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
    on_progress: impl Fn(&str, u32),
) -> Result<(), Status> {
    let last_needed = offered.iter().rposition(|one| one.is_needed_by(rollout));
    for release in &offered[..last_needed.map_or(0, |index| index + 1)] {
        if !release.is_needed_by(rollout) {
            skip_bytes(&mut blobs, release.manifest.total_bytes()).await?;
            continue;
        }
        let step = match offered {
            [_] => "receiving".to_owned(),
            _ => format!("receiving for {}", release.manifest.architecture),
        };
        cache
            .receive_and_replace(&release.head, &mut blobs, |percent| {
                on_progress(&step, percent)
            })
            .await?;
    }
    Ok(())
}

async fn skip_bytes(
    blobs: &mut (impl Stream<Item = Result<Vec<u8>, Status>> + Unpin),
    mut bytes: u64,
) -> Result<(), Status> {
    while bytes > 0 {
        let next = tokio::time::timeout(IDLE_TIMEOUT, blobs.next()).await;
        let next = next.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the client to send the release")
        })?;
        let blob = next.transpose()?.filter(|blob| !blob.is_empty());
        let blob = blob.ok_or_else(|| {
            Status::invalid_argument(
                "the release upload ended early: the release file may be truncated",
            )
        })?;
        bytes = bytes.saturating_sub(blob.len() as u64);
    }
    Ok(())
}

/// Downloads each release of `digests` from the first other control plane that has it.
pub(super) async fn fetch_releases(
    entry: Arc<ConfigEntry>,
    rollout: Rollout,
    mut digests: Vec<String>,
    cache_guard: ReleaseCacheWriter,
) -> anyhow::Result<()> {
    let (machines, own) = (
        RolloutClient::new(&entry)?,
        entry.bundle.config.hostname().as_str(),
    );
    let mut errors = Vec::new();
    for other in rollout
        .machines
        .iter()
        .filter(|machine| machine.role == Role::ControlPlane && machine.name != own)
    {
        for digest in std::mem::take(&mut digests) {
            if let Err(why) = machines.fetch_release(other, &digest, &cache_guard).await {
                errors.push(format!(
                    "; cannot fetch the release from {}: {why}",
                    other.name
                ));
                digests.push(digest);
            }
        }
    }
    errors.dedup();
    ensure!(
        digests.is_empty(),
        "run machinectl rollout start with the same file to upload the release again{}",
        errors.concat()
    );
    Ok(())
}
