//! One more copy in the bucket, and those that are too many taken out.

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

/// How names in the bucket end.
const PLAIN: &str = ".db";
const ENCRYPTED: &str = ".db.age";

/// What this machine's clock is off by at most: storage believes no other.
const SKEW: i64 = 900;

/// All of it.
pub async fn send(sending: &Sending) -> anyhow::Result<()> {
    let (store, name) = (&sending.store, &sending.name);
    ensure!(is_name(name), "{name} is not what copies are called");
    let bucket = bucket::open(store)?;
    let file = File::open(&sending.path).with_context(|| format!("open {}", sending.path))?;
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
    // It is there, whatever becomes of the others.
    if let Err(error) = prune(&bucket, store).await {
        say(&Progress::Unpruned(crate::line(&error)));
    }
    Ok(())
}

/// Tells who has started this.
pub fn say(progress: &Progress) {
    if let Ok(line) = serde_json::to_string(progress) {
        println!("{line}");
    }
}

/// Why it has to end before it is done. It counts from now on.
fn ended(seconds: u64) -> anyhow::Result<impl Future<Output = String>> {
    let mut told = signal(SignalKind::terminate()).context("listen for the end")?;
    let late = tokio::time::sleep(Duration::from_secs(seconds));
    Ok(async move {
        tokio::select! {
            _ = told.recv() => "it was told to end".to_owned(),
            () = late => format!("it is not there within {seconds} s: the line is too slow for it"),
        }
    })
}

/// Only this cluster's folder is looked at, and only what is called like a copy is touched.
async fn prune(bucket: &Bucket, store: &Store) -> anyhow::Result<()> {
    if store.place.keep == 0 {
        return Ok(());
    }
    let folder = Path::from(store.place.prefix.as_str());
    let listed = bucket.store.list_with_delimiter(Some(&folder)).await?;
    let ours: Vec<_> = listed
        .objects
        .into_iter()
        // What is empty is no copy, and takes no other's place.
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
