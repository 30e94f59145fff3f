//! Fake etcd backups for tests that do not run etcd.

use machine_plan::etcd::backup::backup_name;

use crate::durable;
use crate::etcd::backup::folder::{BackupDirectory, BackupMetadata};

pub fn fake_backup(taken: i64) -> BackupMetadata {
    BackupMetadata {
        version: BackupMetadata::METADATA_FORMAT_VERSION,
        name: backup_name(taken, "cp1"),
        machine: "cp1".to_owned(),
        taken,
        revision: 7,
        keys: 3,
        bytes: 4,
        sha256: "aa".to_owned(),
        proven: taken + 5,
        sent: None,
    }
}

pub fn put(folder: &BackupDirectory, backup: &BackupMetadata) {
    durable::write_atomically(&folder.partial_path(&backup.name), b"data", 0o600).unwrap();
    folder.commit_verified_backup(backup).unwrap();
}
