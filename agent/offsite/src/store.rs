//! Uploads one backup to the bucket and deletes the backups that exceed the retention count.

use std::fs::File;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use machine_plan::etcd::backup::{
    S3Target, UploadProgress, UploadRequest, backups_to_prune, is_backup_name,
};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::signal::unix::{SignalKind, signal};

use crate::bucket::{self, S3BucketClients};
use crate::encrypt::UploadPartReader;
use crate::upload;

/// The suffix of an unencrypted backup's object name.
const PLAIN_SUFFIX: &str = ".db";
const ENCRYPTED_SUFFIX: &str = ".db.age";

/// The maximum error of this machine's clock, in seconds. S3 rejects requests from a clock that is
/// further off.
const MAX_CLOCK_SKEW_SECONDS: i64 = 900;

/// Uploads the backup and then deletes old backups. A failure to delete is reported as progress,
/// not as an error.
pub async fn upload_and_prune(job: &UploadRequest) -> anyhow::Result<()> {
    let (store, name) = (&job.store, &job.name);
    ensure!(
        is_backup_name(name),
        "{name} is not a valid etcd backup name"
    );
    let bucket = bucket::create_bucket_clients(store)?;
    let file = File::open(&job.path).with_context(|| {
        format!(
            "cannot open the local etcd backup file {} for upload",
            job.path
        )
    })?;
    let parts = UploadPartReader::new(file, &store.place.recipients)?;
    let suffix = if store.place.recipients.is_empty() {
        PLAIN_SUFFIX
    } else {
        ENCRYPTED_SUFFIX
    };
    let object_path = Path::from(format!("{}{name}{suffix}", store.place.prefix));
    let is_versioned =
        upload::upload_object(&bucket, &object_path, parts, cancellation(job.seconds)?).await?;
    if is_versioned {
        report_progress(&UploadProgress::Versions);
    }
    // The upload has succeeded, even if deleting old backups fails.
    if let Err(error) = prune(&bucket, store).await {
        report_progress(&UploadProgress::Unpruned(crate::single_line(&error)));
    }
    Ok(())
}

/// Reports progress to the parent process as one line of JSON on standard output.
pub fn report_progress(progress: &UploadProgress) {
    if let Ok(line) = serde_json::to_string(progress) {
        println!("{line}");
    }
}

/// Returns a future that resolves with the reason to cancel the upload: SIGTERM, or a timeout that
/// starts now.
fn cancellation(seconds: u64) -> anyhow::Result<impl Future<Output = String>> {
    let mut sigterm = signal(SignalKind::terminate())
        .context("cannot install the SIGTERM handler that cancels the backup upload")?;
    let deadline = tokio::time::sleep(Duration::from_secs(seconds));
    Ok(async move {
        tokio::select! {
            _ = sigterm.recv() => "the backup upload was stopped by SIGTERM".to_owned(),
            () = deadline => format!("the backup upload did not finish within {seconds} s: the connection is too slow"),
        }
    })
}

/// Deletes the oldest backups beyond the retention count. Only objects directly under this
/// cluster's prefix that are named like backups are considered.
async fn prune(bucket: &S3BucketClients, store: &S3Target) -> anyhow::Result<()> {
    if store.place.keep == 0 {
        return Ok(());
    }
    let folder = Path::from(store.place.prefix.as_str());
    let listed = bucket.store.list_with_delimiter(Some(&folder)).await?;
    let backups: Vec<_> = listed
        .objects
        .into_iter()
        // An empty object is not a backup and must not count towards retention.
        .filter(|object| object.size > 0)
        .filter_map(|object| {
            let file = object.location.filename()?;
            let name = file
                .strip_suffix(ENCRYPTED_SUFFIX)
                .or(file.strip_suffix(PLAIN_SUFFIX))?;
            is_backup_name(name).then(|| (name.to_owned(), object.location.clone()))
        })
        .collect();
    let mut names: Vec<_> = backups.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let now = i64::try_from(now)?.saturating_add(MAX_CLOCK_SKEW_SECONDS);
    for name in backups_to_prune(&names, now, store.place.keep) {
        for (_, location) in backups.iter().filter(|(candidate, _)| candidate == name) {
            bucket.store.delete(location).await?;
        }
    }
    Ok(())
}
