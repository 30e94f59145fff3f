//! Stores this machine's etcd membership. It is durable before etcd first starts, because
//! restarting a half-joined member with different settings could create a second cluster.

use std::path::Path;

use machine_plan::etcd::membership::EtcdMembershipRecord;

use super::{LedgerError, io_error};
use crate::durable;

const FILE: &str = "etcd.membership";

pub(super) fn read(directory: &Path) -> Result<Option<EtcdMembershipRecord>, LedgerError> {
    super::read_versioned_json(directory, FILE, EtcdMembershipRecord::VERSION, |stored| {
        stored.version
    })
}

pub(super) fn write(
    directory: &Path,
    membership: &EtcdMembershipRecord,
) -> Result<(), LedgerError> {
    super::write_json(directory, FILE, membership)
}

/// Removes the stored membership. Succeeds if there is none.
pub(super) fn remove(directory: &Path) -> Result<(), LedgerError> {
    let path = directory.join(FILE);
    match durable::remove_without_sync(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(io_error("remove", &path))?,
    }
    durable::sync(directory).map_err(io_error("write", directory))
}
