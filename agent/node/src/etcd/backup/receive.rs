//! Downloads a snapshot from the local etcd member to a file.

use std::path::Path;
use std::pin::pin;

use futures_util::StreamExt;
use machine_plan::backup::{Failure, lacks_room};
use machine_plan::observed::Room;
use machine_plan::snapshot::Checked;
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt;

use super::job::Job;
use super::{Backup, failure};

/// The size and digest of a downloaded snapshot.
pub(super) struct Received {
    pub(super) bytes: u64,
    pub(super) sha256: String,
}

/// Downloads the local member's snapshot to `path` and syncs it. Fails before writing if the
/// snapshot would leave too little free space.
pub(super) async fn receive(by: &Backup, job: &Job, to: &Path) -> Result<Received, Failure> {
    let unwritten =
        |error: std::io::Error| failure(format!("cannot write {}: {error}", to.display()));
    let at = [job.address].into();
    let parts = by.etcd.snapshot(&at, Some(&job.peer_url)).await;
    let parts = parts.map_err(|why| failure(format!("cannot get a snapshot from etcd: {why}")))?;
    let mut parts = pin!(parts);
    let (mut file, mut checked) = (None, Checked::default());
    while let Some(part) = parts.next().await {
        let (part, left) =
            part.map_err(|why| failure(format!("the snapshot stream from etcd was interrupted: {why}")))?;
        let file = match &mut file {
            Some(file) => file,
            None => {
                let size = left.saturating_add(part.len() as u64);
                if let Some(refused) = lacks_room((by.room)(to).map_err(unwritten)?, size) {
                    return Err(refused);
                }
                let mut options = OpenOptions::new();
                let options = options.write(true).create_new(true).mode(0o600);
                file.insert(options.open(to).await.map_err(unwritten)?)
            }
        };
        checked.push(&part);
        file.write_all(&part).await.map_err(unwritten)?;
    }
    let Some(mut file) = file else {
        return Err(failure("etcd returned an empty snapshot".to_owned()));
    };
    file.flush().await.map_err(unwritten)?;
    file.sync_all().await.map_err(unwritten)?;
    let bytes = checked.size();
    let sha256 = checked
        .finish()
        .map_err(|why| failure(format!("the snapshot from etcd is corrupt: {why}")))?;
    Ok(Received { bytes, sha256 })
}

/// Returns the size and free space of the file system that would hold `path`.
pub(super) fn room(path: &Path) -> std::io::Result<Room> {
    let facts = rustix::fs::statvfs(path.parent().unwrap_or(path))?;
    Ok(Room {
        bytes: facts.f_blocks.saturating_mul(facts.f_frsize),
        free_bytes: facts.f_bavail.saturating_mul(facts.f_frsize),
        free_files: None,
    })
}
