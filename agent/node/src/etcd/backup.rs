//! Takes etcd backups. Each snapshot is restored into an isolated etcd and read there, and is kept
//! only if that succeeds.
//!
//! A backup runs in its own process, `machined etcd-backup`, so that the agent does not hold the
//! memory for it and the local etcd member has priority over it. A second process, `machined
//! etcd-send`, uploads backups to S3, because an upload can take hours and must not delay the next
//! backup. The planner decides when each runs, and both report their results in files.

mod conditions;
pub mod folder;
pub mod job;
mod receive;
mod send;
#[cfg(test)]
pub(crate) mod tests;
mod verify;

use std::path::{Path, PathBuf};

use machine_plan::etcd::backup::{
    BackupFailure, BackupInProgress, BackupRunResult, LastBackup, backup_name, backups_to_prune,
};
use machine_plan::storage::disk_space::FileSystemSpace;

use crate::etcd::cluster::EtcdClient;
use crate::time::now_ms;
pub use conditions::backup_conditions;
use folder::{BackupDirectory, BackupMetadata};
use job::{BackupHelperProcess, BackupJob};

/// The systemd unit and the files of the helper process that takes backups.
pub(crate) const BACKUP_HELPER: BackupHelperProcess = BackupHelperProcess {
    unit: "machined-etcd-backup.service",
    job_file: "etcd-backup.json",
    result_file: "etcd-backup-end.json",
};
/// The systemd unit and the files of the helper process that uploads backups.
pub(crate) const UPLOAD_HELPER: BackupHelperProcess = BackupHelperProcess {
    unit: "machined-etcd-send.service",
    job_file: "etcd-send.json",
    result_file: "etcd-send-end.json",
};

const BACKUP_FAILED_HINT: &str =
    "see machinectl logs machined-etcd-backup for details; the backup is retried automatically";

/// Takes and uploads etcd backups. Tests replace the fields with their own.
pub struct BackupJobExecutor {
    /// The directory in which backups are stored.
    pub folder: BackupDirectory,
    /// The client that downloads the snapshot and updates the shared backup record.
    pub etcd: EtcdClient,
    /// The directory that contains `etcd`, `etcdutl` and `machined-offsite`. If it is empty, `PATH`
    /// is searched.
    pub binary_dir: PathBuf,
    /// Returns the size and free space of the file system that would hold the given file.
    pub disk_space: fn(&Path) -> std::io::Result<FileSystemSpace>,
}

impl Default for BackupJobExecutor {
    fn default() -> Self {
        Self {
            folder: BackupDirectory::default(),
            etcd: EtcdClient::default(),
            binary_dir: PathBuf::new(),
            disk_space: receive::disk_space_at,
        }
    }
}

/// Implements `machined etcd-backup`: takes the backup that the job file describes, and writes the
/// result file.
pub async fn run_backup_job() -> anyhow::Result<()> {
    BACKUP_HELPER
        .run_job_from_file(async |job| BackupJobExecutor::default().run_backup(job).await)
        .await
}

/// Implements `machined etcd-send`: uploads pending backups to S3, and writes the result file.
pub async fn run_upload_job() -> anyhow::Result<()> {
    UPLOAD_HELPER
        .run_job_from_file(async |job| BackupJobExecutor::default().run_upload(job).await)
        .await
}

impl BackupJobExecutor {
    /// Cleans up after any interrupted run, takes a backup and returns the outcome.
    pub async fn run_backup(&self, job: &BackupJob) -> BackupRunResult {
        let mut result = BackupRunResult::default();
        if let Err(error) = self.folder.remove_incomplete() {
            result.failed = Some(backup_failure(format!(
                "cannot use the backup directory {} for etcd backups: {error}",
                self.folder
            )));
            return result;
        }
        match self.claim_and_take(job).await {
            Ok(Some(name)) => tracing::info!("etcd backup {name} was taken, verified and stored"),
            Ok(None) => result.early = true,
            Err(failure) => result.failed = Some(failure),
        }
        result
    }

    /// Claims and takes a backup, and returns its name. Returns `None` if the cluster has no data
    /// yet or another machine claimed the backup first.
    async fn claim_and_take(&self, job: &BackupJob) -> Result<Option<String>, BackupFailure> {
        let addresses = [job.address].into();
        let taken = now_secs();
        let in_progress = BackupInProgress {
            member: job.member,
            since: taken,
        };
        let mut is_first_backup = false;
        if let Some(expected_revision) = job.over {
            match self
                .etcd
                .try_acquire_backup_claim(&addresses, in_progress, expected_revision)
                .await
            {
                Ok(Some(last)) => is_first_backup = last.is_none(),
                Ok(None) => return Ok(None),
                // A full etcd database rejects writes, but that makes a backup more important, so
                // continue.
                Err(why) => tracing::warn!(
                    "cannot record the start of this backup in etcd: {why}; taking the backup anyway"
                ),
            }
        }
        let name = backup_name(taken, &job.machine);
        let stored = self
            .snapshot_and_verify(job, &name, taken, is_first_backup)
            .await;
        self.folder.remove_temporary_files(&name);
        let last = matches!(stored, Ok(Some(()))).then(|| LastBackup {
            name: name.clone(),
            taken,
        });
        if job.over.is_some()
            && let Err(why) = self
                .etcd
                .release_backup_claim(&addresses, job.member, last)
                .await
        {
            tracing::warn!("cannot record the result of this backup in etcd: {why}");
        }
        Ok(stored?.map(|()| name))
    }

    async fn snapshot_and_verify(
        &self,
        job: &BackupJob,
        name: &str,
        taken: i64,
        is_first_backup: bool,
    ) -> Result<Option<()>, BackupFailure> {
        let partial_path = self.folder.partial_path(name);
        let received = receive::download_snapshot(self, job, &partial_path).await?;
        let scratch = self.folder.test_restore_dir();
        let binary_dir = job
            .programs
            .as_ref()
            .map_or(self.binary_dir.as_path(), Path::new);
        let verified =
            verify::verify_snapshot(binary_dir, &partial_path, &scratch, &job.first_key).await;
        let verified = verified.map_err(|error| {
            backup_failure(format!(
                "the new etcd snapshot failed verification and was discarded: {error:#}"
            ))
        })?;
        if !verified.has_cluster_data {
            let why = format!(
                "the new etcd snapshot lacks the key {}, so it does not contain a Kubernetes cluster's data",
                job.first_key
            );
            // A cluster that was just bootstrapped has no data yet.
            return if is_first_backup {
                Ok(None)
            } else {
                Err(backup_failure(why))
            };
        }
        let metadata = BackupMetadata {
            version: BackupMetadata::METADATA_FORMAT_VERSION,
            name: name.to_owned(),
            machine: job.machine.clone(),
            taken,
            revision: verified.revision,
            keys: verified.keys,
            bytes: received.bytes,
            sha256: received.sha256,
            proven: now_secs(),
            sent: None,
        };
        let done = self
            .folder
            .commit_verified_backup(&metadata)
            .and_then(|()| {
                let names: Vec<_> = self
                    .folder
                    .list_complete_backups()?
                    .into_iter()
                    .map(|backup| backup.name)
                    .collect();
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                let mut expired = backups_to_prune(&names, taken, job.keep).into_iter();
                expired.try_for_each(|name| self.folder.remove_backup(name))
            });
        done.map_err(|error| {
            backup_failure(format!(
                "cannot store backup {name} in {}, or remove older etcd backups there: {error}",
                self.folder
            ))
        })?;
        Ok(Some(()))
    }
}

fn backup_failure(why: String) -> BackupFailure {
    BackupFailure {
        why,
        next: BACKUP_FAILED_HINT.to_owned(),
    }
}

fn now_secs() -> i64 {
    now_ms() / 1000
}
