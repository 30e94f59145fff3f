//! Stores this machine's etcd membership. It is durable before etcd first starts, because
//! restarting a half-joined member with different settings could create a second cluster.

use std::path::Path;

use machine_plan::membership::Membership;

use super::{LedgerError, io};
use crate::durable;

const FILE: &str = "etcd.membership";

pub(super) fn read(directory: &Path) -> Result<Option<Membership>, LedgerError> {
    super::read_known(directory, FILE, Membership::VERSION, |kept| kept.version)
}

pub(super) fn keep(directory: &Path, membership: &Membership) -> Result<(), LedgerError> {
    super::write(directory, FILE, membership)
}

/// Removes the stored membership. Succeeds if there is none.
pub(super) fn forget(directory: &Path) -> Result<(), LedgerError> {
    let path = directory.join(FILE);
    match durable::remove(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(io("remove", &path))?,
    }
    durable::sync(directory).map_err(io("write", directory))
}
