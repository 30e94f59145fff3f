//! Uploads one backup to the bucket and deletes the backups that exceed the retention count.

use std::fs::File;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use machine_plan::backup::{Progress, Sending, Store, is_name, superfluous};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::signal::unix::{SignalKind, signal};

use crate::bucket::{self, Bucket};
use crate::encrypt::Parts;
use crate::upload;

/// The suffix of an unencrypted backup's object name.
const PLAIN: &str = ".db";
const ENCRYPTED: &str = ".db.age";

/// The maximum error of this machine's clock, in seconds. S3 rejects requests from a clock that is
/// further off.
const SKEW: i64 = 900;

/// Uploads the backup and then deletes old backups. A failure to delete is reported as progress,
/// not as an error.
pub async fn send(sending: &Sending) -> anyhow::Result<()> {
    let (store, name) = (&sending.store, &sending.name);
    ensure!(is_name(name), "{name} is not a valid etcd backup name");
    let bucket = bucket::open(store)?;
    let file = File::open(&sending.path).with_context(|| format!("cannot open the etcd backup {}", sending.path))?;
    let parts = Parts::new(file, &store.place.recipients)?;
    let ending = if store.place.recipients.is_empty() {
        PLAIN
    } else {
        ENCRYPTED
    };
    let to = Path::from(format!("{}{name}{ending}", store.place.prefix));
    let versions = upload::put(&bucket, &to, parts, ended(sending.seconds)?).await?;
    if versions {
        say(&Progress::Versions);
    }
    // The upload has succeeded, even if deleting old backups fails.
    if let Err(error) = prune(&bucket, store).await {
        say(&Progress::Unpruned(crate::line(&error)));
    }
    Ok(())
}

/// Reports progress to the parent process as one line of JSON on standard output.
pub fn say(progress: &Progress) {
    if let Ok(line) = serde_json::to_string(progress) {
        println!("{line}");
    }
}

/// Returns a future that resolves with the reason to cancel the upload: SIGTERM, or a timeout that
/// starts now.
fn ended(seconds: u64) -> anyhow::Result<impl Future<Output = String>> {
    let mut told = signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let late = tokio::time::sleep(Duration::from_secs(seconds));
    Ok(async move {
        tokio::select! {
            _ = told.recv() => "the backup upload was stopped by SIGTERM".to_owned(),
            () = late => format!("the backup upload did not finish within {seconds} s: the connection is too slow"),
        }
    })
}

/// Deletes the oldest backups beyond the retention count. Only objects directly under this
/// cluster's prefix that are named like backups are considered.
async fn prune(bucket: &Bucket, store: &Store) -> anyhow::Result<()> {
    if store.place.keep == 0 {
        return Ok(());
    }
    let folder = Path::from(store.place.prefix.as_str());
    let listed = bucket.store.list_with_delimiter(Some(&folder)).await?;
    let ours: Vec<_> = listed
        .objects
        .into_iter()
        // An empty object is not a backup and must not count towards retention.
        .filter(|object| object.size > 0)
        .filter_map(|object| {
            let file = object.location.filename()?;
            let name = file.strip_suffix(ENCRYPTED).or(file.strip_suffix(PLAIN))?;
            is_name(name).then(|| (name.to_owned(), object.location.clone()))
        })
        .collect();
    let mut names: Vec<_> = ours.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let now = i64::try_from(now)?.saturating_add(SKEW);
    for name in superfluous(&names, now, store.place.keep) {
        for (_, location) in ours.iter().filter(|(one, _)| one == name) {
            bucket.store.delete(location).await?;
        }
    }
    Ok(())
}
