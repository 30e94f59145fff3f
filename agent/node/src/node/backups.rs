//! The reconciler's side of etcd backups: starts the systemd units that take and upload them, and
//! observes their results.

use std::time::Duration;

use machine_plan::etcd::backup::{
    BackupFailure, BackupRunResult, LatestBackupRuns, ObservedBackupRecord, ObservedBackups,
};
use machine_plan::etcd::membership::MemberId;
use machine_plan::health::probe::Probe;
use machine_plan::upgrade::minor_versions::{PreUpgradeBackupState, pre_upgrade_backup_state};

use crate::etcd::backup::folder::BackupDirectory;
use crate::etcd::backup::job::{BackupHelperProcess, BackupJob};
use crate::etcd::backup::{BACKUP_HELPER, UPLOAD_HELPER};
use crate::ledger::ConfigEntry;
use crate::time::now_ms;
use crate::{Node, NodeError, facts, files};

/// How long a unit may take to start before it is checked for an early exit.
const START_GRACE_PERIOD: Duration = Duration::from_secs(10);

impl Node {
    /// Observes the backup and upload runs. Upload results are ignored unless the config has S3
    /// storage (`uploads`), so that failures under an earlier config clear.
    pub(crate) async fn observe_backups(
        &self,
        record: Probe<ObservedBackupRecord>,
        uploads: bool,
    ) -> ObservedBackups {
        ObservedBackups {
            record,
            backup_runs: self.observe_runs(&BACKUP_HELPER).await,
            upload_runs: if uploads {
                self.observe_runs(&UPLOAD_HELPER).await
            } else {
                LatestBackupRuns::default()
            },
        }
    }

    /// Reads a helper's runs, and detects a process that exited without a result. systemd is
    /// queried only while a run is open.
    async fn observe_runs(&self, helper: &BackupHelperProcess) -> LatestBackupRuns {
        let runs = helper.read_latest_runs();
        let running = runs.last.as_ref().filter(|run| run.ended.is_none());
        let since = running.map(|run| Duration::from_secs(run.uptime_at_start));
        if since.is_none_or(|began| crate::boot::uptime() <= began + START_GRACE_PERIOD) {
            return runs;
        }
        let ended = self.systemd.has_oneshot_finished(helper.unit).await;
        // Read again, because the run may have finished during the systemd query.
        let mut runs = helper.read_latest_runs();
        if let Some(run) = runs.last.as_mut().filter(|run| run.ended.is_none())
            && ended
        {
            let end = interrupted_result(helper);
            run.ended = Some(end.clone());
            runs.end = Some(end);
        }
        runs
    }

    /// Whether this machine has a verified backup that was just taken. If not, starts one unless
    /// one is running. The error is the reason why the last backup failed.
    pub async fn ensure_fresh_backup(
        &self,
        entry: &ConfigEntry,
        member: MemberId,
    ) -> Result<bool, NodeError> {
        let last = self.observe_runs(&BACKUP_HELPER).await.last;
        let backups = BackupDirectory::default()
            .list_complete_backups()
            .unwrap_or_default();
        let verified_at: Vec<_> = backups.iter().map(|backup| backup.proven).collect();
        match pre_upgrade_backup_state(&verified_at, last.as_ref(), now_ms() / 1000) {
            PreUpgradeBackupState::Ready => Ok(true),
            PreUpgradeBackupState::InProgress => Ok(false),
            PreUpgradeBackupState::Failed(why) => Err(NodeError::BackupFailed { why }),
            PreUpgradeBackupState::Missing => self
                .start_backup_or_upload(entry, member, true, None)
                .await
                .map(|()| false),
        }
    }

    /// Starts the unit that takes a backup (`take`) or uploads backups, without waiting. The unit's
    /// exit wakes the reconciler.
    pub(crate) async fn start_backup_or_upload(
        &self,
        entry: &ConfigEntry,
        member: MemberId,
        take: bool,
        expected_revision: Option<i64>,
    ) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let secrets = entry.bundle.secrets.as_ref();
        let host = self.collect_host_facts(entry);
        let proxy_for =
            |url: &str| machine_plan::render::proxy_url_for(config, &host, secrets, url);
        let job = BackupJob::new(
            config,
            secrets,
            member,
            facts::observe_host(config).node_ip,
            expected_revision,
            proxy_for,
        );
        let text = job.to_json().map_err(|error| NodeError::Etcd {
            operation: "start",
            object: "an etcd backup".to_owned(),
            why: format!("{error:#}"),
        })?;
        let folder = BackupDirectory::default();
        folder
            .create_if_missing()
            .map_err(|source| NodeError::File {
                operation: "create",
                path: folder.to_string(),
                source,
            })?;
        let helper = if take { &BACKUP_HELPER } else { &UPLOAD_HELPER };
        files::write_per_boot_note(&helper.job_path(), text.expose())?;
        self.systemd.start_without_waiting(helper.unit).await
    }
}

/// Returns the result for a run whose process exited without writing one.
fn interrupted_result(helper: &BackupHelperProcess) -> BackupRunResult {
    let unit = helper.unit.trim_end_matches(".service");
    let failure = |subject: &str| BackupFailure {
        why: format!("{subject} was interrupted: its process exited without reporting a result"),
        next: format!("machinectl logs {unit}"),
    };
    let end = BackupRunResult {
        at: now_ms() / 1000,
        ..BackupRunResult::default()
    };
    if helper.unit == UPLOAD_HELPER.unit {
        BackupRunResult {
            unsent: Some(failure("the etcd backup upload")),
            ..end
        }
    } else {
        BackupRunResult {
            failed: Some(failure("the etcd backup")),
            ..end
        }
    }
}
