//! Uploads backups to S3 by running `machined-offsite`. The S3 client is a separate binary because
//! it is half as large as the agent.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use machine_pki::Secret;
use machine_plan::etcd::backup::{
    BackupFailure, BackupRunResult, S3Target, UploadProgress, UploadRequest, backups_to_prune,
    upload_timeout,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::folder::BackupMetadata;
use super::job::BackupJob;
use super::{BackupJobExecutor, now_secs};

/// The name of the binary that uploads to S3.
const UPLOADER_BINARY: &str = "machined-offsite";

/// The extra time that the uploader gets after its own deadline, in which it aborts an incomplete
/// upload and exits.
const EXIT_GRACE_PERIOD: Duration = Duration::from_secs(300);

const UPLOAD_FAILED_HINT: &str = "check cluster.etcd.backup.s3 in the config and backupStore in \
                                  the ClusterSecrets; the upload is retried automatically";

const PRUNE_FAILED_HINT: &str = "allow the S3 access key to list and delete objects; or set cluster.etcd.backup.s3.keep to 0 and \
 add a lifecycle rule to the bucket that removes old backups";

/// Returns the remedy for a failed upload, based on the standard S3 error code in the message.
fn upload_error_hint(why: &str) -> &'static str {
    let has_code = |code: &str| why.contains(code);
    match () {
        () if has_code("RequestTimeTooSkewed") => {
            "S3 rejected the request because of clock skew: set this machine's clock, or configure \
             machine.network.timeServers; the upload is retried automatically"
        }
        () if has_code("AuthorizationHeaderMalformed") || has_code("PermanentRedirect") => {
            "set cluster.etcd.backup.s3.region to the bucket's region"
        }
        () => UPLOAD_FAILED_HINT,
    }
}

impl BackupJobExecutor {
    /// Uploads the pending backups, if the job has an S3 bucket, and returns the outcome.
    pub async fn run_upload(&self, job: &BackupJob) -> BackupRunResult {
        let mut result = BackupRunResult::default();
        if let Some(store) = &job.store {
            match self.upload_pending(store).await {
                Ok(unpruned) => result.unpruned = unpruned,
                Err(unsent) => result.unsent = Some(unsent),
            }
        }
        result
    }

    /// Uploads pending backups, newest first because the newest is the most valuable. The list is
    /// read again after each upload to pick up new backups. Returns the pruning failure, if any.
    async fn upload_pending(
        &self,
        store: &S3Target,
    ) -> Result<Option<BackupFailure>, BackupFailure> {
        let place = &store.place;
        let failed = |name: &str, why: String| BackupFailure {
            next: upload_error_hint(&why).to_owned(),
            why: format!(
                "cannot upload etcd backup {name} to bucket {}: {why}",
                place.bucket
            ),
        };
        let mut unpruned = None;
        loop {
            let backups = self.folder.list_complete_backups();
            let backups = backups.map_err(|error| failed("an etcd backup", error.to_string()))?;
            let names: Vec<_> = backups.iter().map(|backup| backup.name.as_str()).collect();
            // Skip backups that the bucket's retention limit would delete immediately.
            let expired = match place.keep {
                0 => Vec::new(),
                keep => backups_to_prune(&names, now_secs(), keep),
            };
            let unsent = backups
                .iter()
                .find(|backup| backup.sent.is_none() && !expired.contains(&&*backup.name));
            let Some(backup) = unsent else {
                return Ok(unpruned);
            };
            let prune_error = self.upload_one(store, backup).await;
            let prune_error =
                prune_error.map_err(|error| failed(&backup.name, format!("{error:#}")))?;
            unpruned = prune_error.map(|why| BackupFailure {
                why: format!(
                    "cannot delete old etcd backups from bucket {}: {why}",
                    place.bucket
                ),
                next: PRUNE_FAILED_HINT.to_owned(),
            });
            let recorded = self.folder.write_metadata(&BackupMetadata {
                sent: Some(now_secs()),
                ..backup.clone()
            });
            recorded.map_err(|error| failed(&backup.name, error.to_string()))?;
        }
    }

    /// Uploads one backup. Returns the reason if old backups could not be deleted from the bucket.
    async fn upload_one(
        &self,
        store: &S3Target,
        backup: &BackupMetadata,
    ) -> anyhow::Result<Option<String>> {
        let limit = upload_timeout(backup.bytes);
        let upload = UploadRequest {
            store: store.clone(),
            name: backup.name.clone(),
            path: self
                .folder
                .snapshot_path(&backup.name)
                .display()
                .to_string(),
            seconds: limit.as_secs(),
        };
        let request = Secret::new(serde_json::to_string(&upload)?);
        let mut unpruned = None;
        let mut logged_tenths = 0;
        let on_progress = |progress| match progress {
            UploadProgress::Sent(bytes) => {
                let tenths = bytes * 10 / backup.bytes.max(1);
                if tenths > logged_tenths {
                    logged_tenths = tenths;
                    let (done, total) = (bytes >> 20, backup.bytes >> 20);
                    tracing::info!(
                        "etcd backup {}: uploaded {done} of {total} MiB",
                        backup.name
                    );
                }
            }
            UploadProgress::Versions => tracing::info!(
                "bucket {} has versioning enabled: deleted backups use space until a lifecycle rule removes them",
                store.place.bucket
            ),
            UploadProgress::Unpruned(why) => unpruned = Some(why),
        };
        let program = self.binary_dir.join(UPLOADER_BINARY).display().to_string();
        let done = tokio::time::timeout(
            limit + EXIT_GRACE_PERIOD,
            run_uploader(&program, request, on_progress),
        )
        .await;
        done.with_context(|| {
            format!("the S3 backup uploader {UPLOADER_BINARY} did not exit in time")
        })??;
        tracing::info!(
            "uploaded etcd backup {} to bucket {}",
            backup.name,
            store.place.bucket
        );
        Ok(unpruned)
    }
}

/// Runs the uploader with `request` on stdin and passes its progress to `on_progress`. If it fails,
/// the error is the last line of its stderr.
async fn run_uploader(
    program: &str,
    request: Secret,
    mut on_progress: impl FnMut(UploadProgress),
) -> anyhow::Result<()> {
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write_request = async {
        if let Some(mut stdin) = stdin {
            // If the uploader does not read its input, it reports the cause on stderr.
            let _ = stdin.write_all(request.expose().as_bytes()).await;
        }
    };
    let read_progress = async {
        let Some(stdout) = stdout else { return };
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            // Ignore unknown lines, which a newer uploader may print.
            if let Ok(progress) = serde_json::from_str(&line) {
                on_progress(progress);
            }
        }
    };
    let read_stderr = async {
        let mut errors = Vec::new();
        if let Some(mut stderr) = stderr {
            let _ = stderr.read_to_end(&mut errors).await;
        }
        errors
    };
    let ((), (), errors, status) =
        tokio::join!(write_request, read_progress, read_stderr, child.wait());
    let status = status
        .with_context(|| format!("cannot wait for the S3 backup uploader {program} to exit"))?;
    if !status.success() {
        let errors = String::from_utf8_lossy(&errors);
        let last = errors.lines().rfind(|line| !line.trim().is_empty());
        bail!(
            "{}",
            last.unwrap_or("the S3 backup uploader failed without an error message")
        );
    }
    Ok(())
}
