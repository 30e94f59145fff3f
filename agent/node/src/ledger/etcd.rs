//! Stores operations on this machine's etcd member, and the snapshot that a recovery may include.
//! Only one operation is stored at a time: a new one replaces the previous one, finished or not.

use std::path::{Path, PathBuf};

use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind, RecoverySource};

use super::{ClockReading, LedgerError};
use crate::durable;

const FILE: &str = "etcd.order";

/// The name prefix of snapshot files. The snapshot's digest follows it.
const SNAPSHOT_PREFIX: &str = "etcd-snapshot-";

pub(super) fn read_last_operation(directory: &Path) -> Result<Option<EtcdOperation>, LedgerError> {
    super::read_versioned_json(directory, FILE, EtcdOperation::VERSION, |stored| {
        stored.version
    })
}

pub(super) fn record_operation_request(
    directory: &Path,
    verb: EtcdOperationKind,
    force: bool,
    by: &str,
    now: &ClockReading,
) -> Result<String, LedgerError> {
    let last = read_last_operation(directory)?;
    let is_repeat = |last: &&EtcdOperation| !last.done && last.verb == verb && last.force == force;
    if let Some(last) = last.as_ref().filter(is_repeat) {
        return Ok(last.id.clone());
    }
    // Keep IDs increasing even if the clock was set back, because they appear in the names of
    // directories that are kept.
    let after = last.map_or(0, |last| last.ordered_ms + 1);
    let ordered_ms = now.wall_ms.max(after);
    let boot = match verb {
        EtcdOperationKind::Recover(_) => now.boot_id.clone(),
        EtcdOperationKind::Leave | EtcdOperationKind::Discard => String::new(),
    };
    let operation = EtcdOperation {
        version: EtcdOperation::VERSION,
        id: format!("{}-{ordered_ms}", verb.as_str()),
        by: by.to_owned(),
        ordered_ms,
        verb,
        boot,
        force,
        done: false,
    };
    write(directory, &operation)?;
    remove_unneeded_snapshots(directory, Some(&operation));
    Ok(operation.id)
}

pub(super) fn mark_operation_finished(directory: &Path, id: &str) -> Result<(), LedgerError> {
    if let Some(operation) =
        read_last_operation(directory)?.filter(|operation| operation.id == id && !operation.done)
    {
        write(
            directory,
            &EtcdOperation {
                boot: String::new(),
                done: true,
                ..operation
            },
        )?;
        remove_unneeded_snapshots(directory, None);
    }
    Ok(())
}

/// Cancels the open operation, or the effect of a finished leave that keeps this machine out of
/// etcd.
pub(super) fn cancel_last_operation(directory: &Path) -> Result<(), LedgerError> {
    if let Some(operation) = read_last_operation(directory)? {
        // Keep the timestamp, so that later IDs are greater.
        let verb = EtcdOperationKind::Discard;
        write(
            directory,
            &EtcdOperation {
                verb,
                boot: String::new(),
                done: true,
                ..operation
            },
        )?;
        remove_unneeded_snapshots(directory, None);
    }
    Ok(())
}

/// Returns the path of the snapshot with this digest.
pub(super) fn snapshot_path(directory: &Path, sha256: &str) -> PathBuf {
    directory.join(format!("{SNAPSHOT_PREFIX}{sha256}"))
}

/// Removes snapshots that were left when the agent stopped before it stored an operation or after
/// it finished one. Removes nothing if the operation cannot be read, because it may still need its
/// snapshot.
pub(super) fn remove_orphaned_snapshots(directory: &Path) {
    if let Ok(last) = read_last_operation(directory) {
        remove_unneeded_snapshots(directory, last.filter(|operation| !operation.done).as_ref());
    }
}

// A snapshot contains every Secret, so it must not outlive its operation. A failed removal is
// retried by the next operation or the next run of the agent.
fn remove_unneeded_snapshots(directory: &Path, operation: Option<&EtcdOperation>) {
    let needed = operation.and_then(|operation| match &operation.verb {
        EtcdOperationKind::Recover(RecoverySource::Snapshot { sha256 }) => {
            Some(snapshot_path(directory, sha256))
        }
        _ => None,
    });
    for file in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_snapshot = file.file_name().to_string_lossy().contains(SNAPSHOT_PREFIX);
        if is_snapshot && Some(file.path()) != needed {
            let _ = durable::remove_without_sync(&file.path());
        }
    }
}

fn write(directory: &Path, operation: &EtcdOperation) -> Result<(), LedgerError> {
    super::write_json(directory, FILE, operation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    fn now(wall_ms: i64) -> ClockReading {
        ClockReading {
            wall_ms,
            boot_id: "boot".to_owned(),
            boottime_ms: 0,
        }
    }

    #[test]
    fn repeated_recover_request_gets_the_same_id_and_its_snapshot_is_deleted_when_done() {
        let scratch = Scratch::new();
        let at = scratch.path();
        let recover = |sha256: &str| {
            EtcdOperationKind::Recover(RecoverySource::Snapshot {
                sha256: sha256.to_owned(),
            })
        };
        durable::write_atomically(&snapshot_path(at, "aa"), b"old", 0o600).unwrap();
        durable::write_atomically(&snapshot_path(at, "bb"), b"new", 0o600).unwrap();
        let id = record_operation_request(at, recover("bb"), false, "alice", &now(7)).unwrap();
        assert_eq!(id, "recover-7");
        assert_eq!(
            record_operation_request(at, recover("bb"), false, "bob", &now(9)).unwrap(),
            id,
            "repeating the request must return the same ID"
        );
        assert!(!snapshot_path(at, "aa").exists() && snapshot_path(at, "bb").exists());
        mark_operation_finished(at, "recover-6").unwrap();
        assert!(
            !read_last_operation(at).unwrap().unwrap().done,
            "finishing another operation must have no effect"
        );
        mark_operation_finished(at, &id).unwrap();
        assert!(
            read_last_operation(at).unwrap().unwrap().done && !snapshot_path(at, "bb").exists()
        );
        // The next operation gets a higher ID even though the clock went backwards.
        durable::write_atomically(&snapshot_path(at, "cc"), b"of no order", 0o600).unwrap();
        remove_orphaned_snapshots(at);
        assert!(!snapshot_path(at, "cc").exists());
        let leave = record_operation_request(at, EtcdOperationKind::Leave, false, "alice", &now(3))
            .unwrap();
        assert_eq!(leave, "leave-8");
        cancel_last_operation(at).unwrap();
        let last = read_last_operation(at).unwrap().unwrap();
        assert!(last.done && last.verb != EtcdOperationKind::Leave);
    }

    #[test]
    fn stored_etcd_operation_round_trips_and_a_newer_format_is_rejected() {
        let scratch = Scratch::new();
        let text = r#"{"version":1,"id":"recover-7","by":"alice","ordered_ms":7,"verb":{"recover":{"snapshot":{"sha256":"aa"}}},"done":false}"#;
        durable::write_atomically(&scratch.path().join(FILE), text.as_bytes(), 0o600).unwrap();
        let order = read_last_operation(scratch.path()).unwrap().unwrap();
        assert_eq!(serde_json::to_string(&order).unwrap(), text);
        assert!(!order.force);
        let forced = text.replace(",\"done\"", ",\"force\":true,\"done\"");
        durable::write_atomically(&scratch.path().join(FILE), forced.as_bytes(), 0o600).unwrap();
        let order = read_last_operation(scratch.path()).unwrap().unwrap();
        assert!(order.force && serde_json::to_string(&order).unwrap() == forced);
        let newer = text.replace("\"version\":1", "\"version\":2");
        durable::write_atomically(&scratch.path().join(FILE), newer.as_bytes(), 0o600).unwrap();
        assert!(read_last_operation(scratch.path()).is_err());
    }
}
