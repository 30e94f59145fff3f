//! Manages etcd's data directory during a recovery: restores data next to the current data, swaps
//! it in, and sets the old data aside. Each step is an atomic rename.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_plan::etcd::operation::RecoverySource;
use machine_plan::etcd::snapshot::{
    EncryptedValue, SnapshotError, SnapshotMinorVersions, read_snapshot_minor_versions,
    sample_encrypted_values,
};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::{EmptyEtcdLog, EtcdRestoreProgress};
use machine_plan::render::ETCD_DATA_DIR;
use rustix::fs::{FlockOperation, flock};

use super::empty_log;
use crate::NodeError;
use crate::durable;
use crate::ledger::{Ledger, LedgerError};

/// The subdirectory in which etcd keeps its data.
const MEMBER_DIR: &str = "member";

/// The name prefix of data that an operation has set aside. The operation's ID follows it.
const SET_ASIDE_PREFIX: &str = "member.before-";

/// The minimum amount by which a recovery increases etcd's revision.
const MIN_REVISION_BUMP: i64 = 1_000_000_000;

/// The prefix of the IDs of recovery operations.
const RECOVERY_ID_PREFIX: &str = "recover-";

/// etcd's data directory on this machine.
#[derive(Debug, Clone)]
pub struct EtcdDataDir(PathBuf);

impl Default for EtcdDataDir {
    fn default() -> Self {
        Self::at_path(ETCD_DATA_DIR)
    }
}

impl EtcdDataDir {
    /// Uses the directory at the given path instead of the default location.
    pub fn at_path(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    /// Checks whether an etcd process has the database open. etcd holds a file lock on it until it
    /// has completely shut down.
    pub fn probe_database_file_lock(&self) -> Probe<()> {
        let file = match std::fs::File::open(self.current_database()) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Probe::Absent,
            Err(e) => return Probe::Unreadable(e.to_string()),
        };
        // The lock is released when the file is closed.
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Probe::Absent,
            Err(rustix::io::Errno::WOULDBLOCK) => Probe::Seen(()),
            Err(e) => Probe::Unreadable(e.to_string()),
        }
    }

    /// Reports a write-ahead log that has stayed empty since etcd's first start.
    pub fn probe_empty_log(&self) -> Option<EmptyEtcdLog> {
        empty_log::has_stayed_empty(&self.0).then(|| match self.probe_database_file_lock() {
            Probe::Absent => EmptyEtcdLog::Unused,
            _ => EmptyEtcdLog::InUse,
        })
    }

    /// Returns how far the given recovery operation has restored its data.
    pub fn restore_progress(&self, operation_id: &str) -> EtcdRestoreProgress {
        let complete = self.complete_restore_dir(operation_id);
        match (complete.join(MEMBER_DIR).exists(), complete.exists()) {
            (true, _) => EtcdRestoreProgress::Whole,
            // The restored data has been moved out of this directory into place.
            (false, true) => EtcdRestoreProgress::InPlace,
            (false, false) => EtcdRestoreProgress::Nothing,
        }
    }

    /// Returns the IDs of the operations that have set data aside, oldest first. Empty logs are
    /// left out, because nothing can be recovered from them.
    pub fn list_operations_that_moved_data_aside(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let operation_ids =
            names.filter_map(|name| Some(name.strip_prefix(SET_ASIDE_PREFIX)?.to_owned()));
        let mut operation_ids: Vec<_> = operation_ids
            .filter(|operation_id| !operation_id.starts_with(EmptyEtcdLog::SET_ASIDE_PREFIX))
            .filter(|operation_id| database_in(&self.set_aside_dir(operation_id)).exists())
            .collect();
        operation_ids.sort_by_key(|operation_id| {
            let number = operation_id.rsplit('-').next().unwrap_or_default();
            number.parse::<u64>().unwrap_or_default()
        });
        operation_ids
    }

    /// Reads the encrypted Secrets from the data that the given operation set aside.
    pub fn sample_secrets_from_old_data_dir(
        &self,
        operation_id: &str,
    ) -> Result<Vec<EncryptedValue>, SnapshotError> {
        sample_encrypted_values(reader(&database_in(&self.set_aside_dir(operation_id)))?)
    }

    /// Returns when the database was last written, or `None` if there is none or etcd is using it.
    pub fn last_write_time_if_unused(&self) -> Option<SystemTime> {
        let modified = self.current_database().metadata().ok()?.modified().ok()?;
        (self.probe_database_file_lock() == Probe::Absent).then_some(modified)
    }

    /// Reads which versions wrote the database. This blocks while it scans the whole file.
    pub fn read_database_versions(&self) -> Result<SnapshotMinorVersions, SnapshotError> {
        read_snapshot_minor_versions(reader(&self.current_database())?)
    }

    /// Removes the leftovers of an earlier attempt, and returns the environment file for the unit
    /// that restores the data.
    pub fn prepare_restore_env_file(
        &self,
        operation: &str,
        from: &RecoverySource,
        name: &str,
        peer_url: &str,
        ledger: &Ledger,
    ) -> Result<String, NodeError> {
        let part = self.partial_restore_dir(operation);
        match durable::remove_tree_without_sync(&part) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(file_error("remove", &part, e));
            }
            _ => {}
        }
        let (source, hash) = match from {
            RecoverySource::Snapshot { sha256 } => (ledger.etcd_snapshot_path(sha256), ""),
            // Unlike a snapshot, a live database file has no trailing digest.
            RecoverySource::Data => (self.current_database(), "--skip-hash-check"),
            RecoverySource::Aside { order: operation } => (
                database_in(&self.set_aside_dir(operation)),
                "--skip-hash-check",
            ),
        };
        // Bump the revision by the time in microseconds since 1970, which grows faster than any
        // write rate. A second recovery from the same or an older snapshot then never reuses
        // revisions that clients saw after the first.
        let requested_ms = ledger
            .etcd_operation()?
            .map_or(0, |operation| operation.ordered_ms);
        let bump = requested_ms.saturating_mul(1000).max(MIN_REVISION_BUMP);
        Ok(format!(
            "SOURCE={}\nTARGET={}\nNAME={name}\nPEER_URL={peer_url}\nTOKEN={operation}\nHASH={hash}\nBUMP={bump}\n",
            source.display(),
            part.display()
        ))
    }

    /// Syncs the restored data to disk and renames it to mark it complete.
    pub fn sync_and_mark_restore_complete(&self, operation_id: &str) -> Result<(), NodeError> {
        let part = self.partial_restore_dir(operation_id);
        durable::sync_tree(&part).map_err(|e| file_error("sync", &part, e))?;
        self.rename(&part, &self.complete_restore_dir(operation_id))
    }

    /// Moves the restored data into place and sets the current data aside. Does nothing unless the
    /// restore is complete.
    pub fn install_restored(&self, operation_id: &str, ledger: &Ledger) -> Result<(), NodeError> {
        let complete = self.complete_restore_dir(operation_id);
        if self.restore_progress(operation_id) != EtcdRestoreProgress::Whole {
            return Ok(());
        }
        self.move_current_data_aside(operation_id, ledger)?;
        self.rename(&complete.join(MEMBER_DIR), &self.0.join(MEMBER_DIR))?;
        durable::sync(&complete).map_err(|e| file_error("sync", &complete, e))
    }

    /// Sets the current data aside. The stored membership is removed first: it can be rediscovered
    /// while the data exists, but must never be used without the data.
    pub fn move_current_data_aside(
        &self,
        operation_id: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        ledger.remove_etcd_membership()?;
        let member = self.0.join(MEMBER_DIR);
        if member.exists() {
            self.rename(&member, &self.set_aside_dir(operation_id))
        } else {
            Ok(())
        }
    }

    /// Marks the operation as finished in the ledger, and only then removes its working directory.
    pub fn finish_operation_and_clean_up(
        &self,
        operation_id: &str,
        ledger: &Ledger,
    ) -> Result<(), LedgerError> {
        ledger.finish_etcd_operation(operation_id)?;
        let _ = durable::remove_tree_without_sync(&self.complete_restore_dir(operation_id));
        Ok(())
    }

    /// Removes the working directories of finished or superseded recoveries, in case the agent
    /// stopped before it removed them. `open` is the ID of the operation that is still open.
    pub fn remove_stale_restores(&self, open: Option<&str>) {
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let operation_id = name.strip_suffix(".part").unwrap_or(&name);
            if operation_id.starts_with(RECOVERY_ID_PREFIX) && Some(operation_id) != open {
                // The next run of the agent removes anything that cannot be removed now.
                let _ = durable::remove_tree_without_sync(&entry.path());
            }
        }
    }

    fn current_database(&self) -> PathBuf {
        database_in(&self.0.join(MEMBER_DIR))
    }

    fn set_aside_dir(&self, operation_id: &str) -> PathBuf {
        self.0.join(format!("{SET_ASIDE_PREFIX}{operation_id}"))
    }

    fn partial_restore_dir(&self, operation_id: &str) -> PathBuf {
        self.0.join(format!("{operation_id}.part"))
    }

    fn complete_restore_dir(&self, operation_id: &str) -> PathBuf {
        self.0.join(operation_id)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), NodeError> {
        durable::rename_without_sync(from, to).map_err(|e| file_error("rename", from, e))?;
        durable::sync(&self.0).map_err(|e| file_error("sync", &self.0, e))
    }
}

fn database_in(member: &Path) -> PathBuf {
    member.join("snap").join("db")
}

fn reader(
    path: &Path,
) -> Result<impl Fn(u64, usize) -> std::io::Result<Vec<u8>> + use<>, SnapshotError> {
    let file = std::fs::File::open(path);
    let file = file.map_err(|error| SnapshotError::Open {
        path: path.to_owned(),
        error,
    })?;
    Ok(move |offset, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, offset)?;
        Ok(part)
    })
}

fn file_error(operation: &'static str, path: &Path, source: std::io::Error) -> NodeError {
    NodeError::File {
        operation,
        path: path.display().to_string(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;
    use crate::testing::cluster;
    use machine_plan::etcd::operation::EtcdOperationKind;

    fn put(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        durable::write_atomically(path, text.as_bytes(), 0o600).unwrap();
    }

    #[test]
    fn restored_data_replaces_old_data_idempotently_and_keeps_the_old_copy() {
        let scratch = Scratch::new();
        let ledger = cluster::ledger(scratch.path());
        let data = EtcdDataDir::at_path(scratch.path().join("etcd"));
        let order = "recover-7";
        let database = data.current_database();
        put(&database, "old");
        assert_eq!(data.probe_database_file_lock(), Probe::Absent);
        let held = std::fs::File::open(&database).unwrap();
        flock(&held, FlockOperation::LockExclusive).unwrap();
        assert_eq!(data.probe_database_file_lock(), Probe::Seen(()));
        drop(held);

        // An interrupted restore starts over.
        put(
            &data.partial_restore_dir(order).join("member/snap/db"),
            "half",
        );
        assert_eq!(data.restore_progress(order), EtcdRestoreProgress::Nothing);
        let told = data.prepare_restore_env_file(
            order,
            &RecoverySource::Data,
            "cp1",
            "https://a:2380",
            &ledger,
        );
        let told = told.unwrap();
        assert!(
            told.contains("HASH=--skip-hash-check") && !data.partial_restore_dir(order).exists(),
            "{told}"
        );
        put(
            &data.partial_restore_dir(order).join("member/snap/db"),
            "new",
        );
        data.sync_and_mark_restore_complete(order).unwrap();
        // Simulates a crash between the two renames.
        data.move_current_data_aside(order, &ledger).unwrap();
        for expected in [
            EtcdRestoreProgress::Whole,
            EtcdRestoreProgress::InPlace,
            EtcdRestoreProgress::InPlace,
        ] {
            assert_eq!(data.restore_progress(order), expected);
            data.install_restored(order, &ledger).unwrap();
        }
        assert_eq!(std::fs::read(&database).unwrap(), b"new");
        let kept = data.0.join("member.before-recover-7/snap/db");
        assert_eq!(std::fs::read(kept).unwrap(), b"old");
        put(
            &data.partial_restore_dir("recover-9").join("member/snap/db"),
            "half",
        );
        data.remove_stale_restores(Some("recover-9"));
        assert!(
            data.partial_restore_dir("recover-9").exists()
                && !data.complete_restore_dir(order).exists()
        );
        data.remove_stale_restores(None);
        assert!(!data.partial_restore_dir("recover-9").exists());
        data.finish_operation_and_clean_up(order, &ledger).unwrap();
        data.move_current_data_aside("leave-8", &ledger).unwrap();
        data.move_current_data_aside("leave-8", &ledger).unwrap();
        assert!(!database.exists());
        assert_eq!(
            data.list_operations_that_moved_data_aside(),
            ["recover-7", "leave-8"]
        );
        ledger
            .request_etcd_operation((EtcdOperationKind::Leave, false), "test")
            .unwrap();
        let of = RecoverySource::Aside {
            order: "leave-8".to_owned(),
        };
        let told =
            data.prepare_restore_env_file("recover-9", &of, "cp1", "https://a:2380", &ledger);
        let told = told.unwrap();
        assert!(told.contains("/member.before-leave-8/snap/db\n"), "{told}");
        let bump = told.lines().find_map(|line| line.strip_prefix("BUMP="));
        assert!(
            bump.unwrap().parse::<i64>().unwrap() >= MIN_REVISION_BUMP,
            "{told}"
        );
    }
}
