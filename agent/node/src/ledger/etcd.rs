//! Stores operations on this machine's etcd member, and the snapshot that a recovery may include.
//! Only one operation is stored at a time: a new one replaces the previous one, finished or not.

use std::path::{Path, PathBuf};

use machine_plan::order::{EtcdOrder, EtcdVerb, RecoverySource};

use super::{LedgerError, Now};
use crate::durable;

const FILE: &str = "etcd.order";

/// The name prefix of snapshot files. The snapshot's digest follows it.
const SNAPSHOT: &str = "etcd-snapshot-";

pub(super) fn read(directory: &Path) -> Result<Option<EtcdOrder>, LedgerError> {
    super::read_known(directory, FILE, EtcdOrder::VERSION, |kept| kept.version)
}

pub(super) fn order(
    directory: &Path,
    verb: EtcdVerb,
    force: bool,
    by: &str,
    now: &Now,
) -> Result<String, LedgerError> {
    let last = read(directory)?;
    let again = |last: &&EtcdOrder| !last.done && last.verb == verb && last.force == force;
    if let Some(last) = last.as_ref().filter(again) {
        return Ok(last.id.clone());
    }
    // Keep IDs increasing even if the clock was set back, because they appear in the names of
    // directories that are kept.
    let after = last.map_or(0, |last| last.ordered_ms + 1);
    let ordered_ms = now.wall_ms.max(after);
    let boot = match verb {
        EtcdVerb::Recover(_) => now.boot_id.clone(),
        EtcdVerb::Leave | EtcdVerb::Discard => String::new(),
    };
    let order = EtcdOrder {
        version: EtcdOrder::VERSION,
        id: format!("{}-{ordered_ms}", verb.word()),
        by: by.to_owned(),
        ordered_ms,
        verb,
        boot,
        force,
        done: false,
    };
    write(directory, &order)?;
    tidy(directory, Some(&order));
    Ok(order.id)
}

pub(super) fn finish(directory: &Path, id: &str) -> Result<(), LedgerError> {
    if let Some(order) = read(directory)?.filter(|order| order.id == id && !order.done) {
        write(
            directory,
            &EtcdOrder {
                boot: String::new(),
                done: true,
                ..order
            },
        )?;
        tidy(directory, None);
    }
    Ok(())
}

/// Cancels the open operation, or the effect of a finished leave that keeps this machine out of
/// etcd.
pub(super) fn forget(directory: &Path) -> Result<(), LedgerError> {
    if let Some(order) = read(directory)? {
        // Keep the timestamp, so that later IDs are greater.
        let verb = EtcdVerb::Discard;
        write(
            directory,
            &EtcdOrder {
                verb,
                boot: String::new(),
                done: true,
                ..order
            },
        )?;
        tidy(directory, None);
    }
    Ok(())
}

/// Returns the path of the snapshot with this digest.
pub(super) fn snapshot(directory: &Path, sha256: &str) -> PathBuf {
    directory.join(format!("{SNAPSHOT}{sha256}"))
}

/// Removes snapshots that were left when the agent stopped before it stored an operation or after
/// it finished one. Removes nothing if the operation cannot be read, because it may still need its
/// snapshot.
pub(super) fn tidy_up(directory: &Path) {
    if let Ok(last) = read(directory) {
        tidy(directory, last.filter(|order| !order.done).as_ref());
    }
}

// A snapshot contains every Secret, so it must not outlive its operation. A failed removal is
// retried by the next operation or the next run of the agent.
fn tidy(directory: &Path, order: Option<&EtcdOrder>) {
    let needed = order.and_then(|order| match &order.verb {
        EtcdVerb::Recover(RecoverySource::Snapshot { sha256 }) => Some(snapshot(directory, sha256)),
        _ => None,
    });
    for file in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_one = file.file_name().to_string_lossy().contains(SNAPSHOT);
        if is_one && Some(file.path()) != needed {
            let _ = durable::remove(&file.path());
        }
    }
}

fn write(directory: &Path, order: &EtcdOrder) -> Result<(), LedgerError> {
    super::write(directory, FILE, order)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    fn now(wall_ms: i64) -> Now {
        Now {
            wall_ms,
            boot_id: "boot".to_owned(),
            boottime_ms: 0,
        }
    }

    #[test]
    fn an_order_is_kept_carried_out_once_and_its_snapshot_goes_with_it() {
        let scratch = Scratch::new();
        let at = scratch.path();
        let recover = |sha256: &str| {
            EtcdVerb::Recover(RecoverySource::Snapshot {
                sha256: sha256.to_owned(),
            })
        };
        durable::replace(&snapshot(at, "aa"), b"old", 0o600).unwrap();
        durable::replace(&snapshot(at, "bb"), b"new", 0o600).unwrap();
        let id = order(at, recover("bb"), false, "alice", &now(7)).unwrap();
        assert_eq!(id, "recover-7");
        assert_eq!(
            order(at, recover("bb"), false, "bob", &now(9)).unwrap(),
            id,
            "repeating the request must return the same ID"
        );
        assert!(!snapshot(at, "aa").exists() && snapshot(at, "bb").exists());
        finish(at, "recover-6").unwrap();
        assert!(!read(at).unwrap().unwrap().done, "finishing another operation must have no effect");
        finish(at, &id).unwrap();
        assert!(read(at).unwrap().unwrap().done && !snapshot(at, "bb").exists());
        // The next operation gets a higher ID even though the clock went backwards.
        durable::replace(&snapshot(at, "cc"), b"of no order", 0o600).unwrap();
        tidy_up(at);
        assert!(!snapshot(at, "cc").exists());
        let leave = order(at, EtcdVerb::Leave, false, "alice", &now(3)).unwrap();
        assert_eq!(leave, "leave-8");
        forget(at).unwrap();
        let last = read(at).unwrap().unwrap();
        assert!(last.done && last.verb != EtcdVerb::Leave);
    }

    #[test]
    fn an_order_on_disk_is_read_as_it_was_written() {
        let scratch = Scratch::new();
        let text = r#"{"version":1,"id":"recover-7","by":"alice","ordered_ms":7,"verb":{"recover":{"snapshot":{"sha256":"aa"}}},"done":false}"#;
        durable::replace(&scratch.path().join(FILE), text.as_bytes(), 0o600).unwrap();
        let order = read(scratch.path()).unwrap().unwrap();
        assert_eq!(serde_json::to_string(&order).unwrap(), text);
        assert!(!order.force);
        let forced = text.replace(",\"done\"", ",\"force\":true,\"done\"");
        durable::replace(&scratch.path().join(FILE), forced.as_bytes(), 0o600).unwrap();
        let order = read(scratch.path()).unwrap().unwrap();
        assert!(order.force && serde_json::to_string(&order).unwrap() == forced);
        let newer = text.replace("\"version\":1", "\"version\":2");
        durable::replace(&scratch.path().join(FILE), newer.as_bytes(), 0o600).unwrap();
        assert!(read(scratch.path()).is_err());
    }
}
