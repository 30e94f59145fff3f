//! Implements the API's actions on OS versions. A systemd unit writes a release to the inactive
//! slot; the agent itself never writes to a block device.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use machine_node::host::systemd::Systemd;
use machine_node::upgrade::release::{self, Progress, System};
use machine_node::upgrade::trial;
use machine_plan::trial::Works;

use super::NodeControl;
use crate::api::control::Versions;

const WRITES: &str = "machined-release@write.service";

/// The unit's own time limit. Without the system bus, the agent cannot see that the unit has ended.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How often to poll the progress of the release write.
const LOOK: Duration = Duration::from_secs(1);

/// Starts the unit that writes the received release to the inactive slot, and streams its progress
/// until it finishes or fails.
pub fn write(systemd: Systemd) -> BoxStream<'static, Result<Progress, String>> {
    release::begin();
    stream::unfold(Some((systemd, None)), |state| async {
        let (systemd, last) = state?;
        let next = match last {
            None => systemd
                .begin(WRITES)
                .await
                .map(|()| Progress {
                    step: "writing".to_owned(),
                    ..Progress::default()
                })
                .map_err(|e| e.to_string()),
            Some(last) => follow(&systemd, &last).await,
        };
        let goes_on = next
            .as_ref()
            .ok()
            .filter(|progress| progress.percent < 100)
            .cloned();
        Some((next, goes_on.map(|progress| (systemd, Some(progress)))))
    })
    .boxed()
}

/// Waits until the write's progress differs from `last`, and returns the new progress.
async fn follow(systemd: &Systemd, last: &Progress) -> Result<Progress, String> {
    let deadline = tokio::time::Instant::now() + WRITE_TIMEOUT;
    loop {
        tokio::time::sleep(LOOK).await;
        // Check this before reading the progress, so that the unit's last update is not missed.
        let ended = systemd.has_ended(WRITES).await;
        let now = release::progress().unwrap_or_else(|| last.clone());
        match () {
            () if !now.failed.is_empty() => return Err(now.failed),
            () if now != *last => return Ok(now),
            () if ended => {
                return Err(format!(
                    "{WRITES} exited without reporting a result: see machinectl logs {WRITES}"
                ));
            }
            () if tokio::time::Instant::now() >= deadline => {
                return Err(format!(
                    "{WRITES} has made no progress for an hour: see machinectl logs {WRITES}"
                ));
            }
            () => {}
        }
    }
}

impl Versions for NodeControl {
    fn system(&self) -> System {
        System::look()
    }

    fn works(&self) -> BoxFuture<'_, Works> {
        async { trial::sample(Some(&self.ledger)).await.works }.boxed()
    }

    fn config_problems_of_inactive_version(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        async {
            release::config_problems(&self.systemd)
                .await
                .map_err(|e| format!("{e:#}"))
        }
        .boxed()
    }

    fn write_release(
        &self,
    ) -> BoxStream<'static, Result<machine_node::upgrade::release::Progress, String>> {
        write(self.systemd.clone())
    }
}
