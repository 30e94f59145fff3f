//! Fake etcd backups for tests that do not run etcd.

use machine_plan::backup::name;

use crate::durable;
use crate::etcd::backup::folder::{Folder, Kept};

pub fn kept(taken: i64) -> Kept {
    Kept {
        version: Kept::VERSION,
        name: name(taken, "cp1"),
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

pub fn put(folder: &Folder, kept: &Kept) {
    durable::replace(&folder.part(&kept.name), b"data", 0o600).unwrap();
    folder.keep(kept).unwrap();
}
