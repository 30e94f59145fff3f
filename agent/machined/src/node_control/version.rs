//! Implements the API's actions on OS versions. A systemd unit writes a release to the inactive
//! slot; the agent itself never writes to a block device.

use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use machine_node::host::systemd::Systemd;
use machine_node::upgrade::release::{self, InstalledVersions, StagingProgress};
use machine_node::upgrade::trial;
use machine_plan::health::snapshot::HealthSnapshot;

use super::RealNodeControl;
use crate::api::control::OsUpgradeControl;

const RELEASE_WRITE_UNIT: &str = "machined-release@write.service";

/// How long to wait for progress. It equals the unit's own time limit, and matters only if the
/// system bus is down and the agent cannot see that the unit has ended.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How often to poll the progress of the release write.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the unit that writes the received release to the inactive slot, and streams its progress
/// until it finishes or fails.
pub fn start_writing_release_to_inactive_slot(
    systemd: Systemd,
) -> BoxStream<'static, anyhow::Result<StagingProgress>> {
    release::clear_staging_progress();
    stream::unfold(Some((systemd, None)), |state| async {
        let (systemd, last) = state?;
        let next = match last {
            None => systemd
                .start_without_waiting(RELEASE_WRITE_UNIT)
                .await
                .map(|()| StagingProgress {
                    step: "writing".to_owned(),
                    ..StagingProgress::default()
                })
                .map_err(Into::into),
            Some(last) => next_progress(&systemd, &last).await,
        };
        let unfinished = next
            .as_ref()
            .ok()
            .filter(|progress| progress.percent < 100)
            .cloned();
        Some((next, unfinished.map(|progress| (systemd, Some(progress)))))
    })
    .boxed()
}

/// Waits until the write's progress differs from `last`, and returns the new progress.
async fn next_progress(
    systemd: &Systemd,
    last: &StagingProgress,
) -> anyhow::Result<StagingProgress> {
    let deadline = tokio::time::Instant::now() + WRITE_TIMEOUT;
    loop {
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        // Check this before reading the progress, so that the unit's last update is not missed.
        let ended = systemd.has_oneshot_finished(RELEASE_WRITE_UNIT).await;
        let now = release::staging_progress().unwrap_or_else(|| last.clone());
        match () {
            () if !now.failed.is_empty() => bail!(now.failed),
            () if now != *last => return Ok(now),
            () if ended => {
                bail!(
                    "{RELEASE_WRITE_UNIT}, which writes the OS release to disk, exited without \
                     reporting a result: see machinectl logs {RELEASE_WRITE_UNIT}"
                );
            }
            () if tokio::time::Instant::now() >= deadline => {
                bail!(
                    "{RELEASE_WRITE_UNIT} has made no progress writing the OS release for an hour: see machinectl logs {RELEASE_WRITE_UNIT}"
                );
            }
            () => {}
        }
    }
}

impl OsUpgradeControl for RealNodeControl {
    fn installed_versions(&self) -> InstalledVersions {
        InstalledVersions::observe()
    }

    fn health_snapshot(&self) -> BoxFuture<'_, HealthSnapshot> {
        async { trial::sample_health(Some(&self.ledger)).await.snapshot }.boxed()
    }

    fn config_problems_of_inactive_version(&self) -> BoxFuture<'_, anyhow::Result<Vec<String>>> {
        async {
            release::inactive_slot_config_problems(&self.systemd)
                .await
                .map_err(|e| anyhow!("{e:#}"))
        }
        .boxed()
    }

    fn write_release(
        &self,
    ) -> BoxStream<'static, anyhow::Result<machine_node::upgrade::release::StagingProgress>> {
        start_writing_release_to_inactive_slot(self.systemd.clone())
    }
}
