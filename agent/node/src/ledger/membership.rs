//! What this machine remembers of having joined etcd's cluster, durable before
//! its etcd is told to begin: a second start with another story could make a
//! second cluster of a half-made one.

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

/// Forgets it; what is not there is forgotten.
pub(super) fn forget(directory: &Path) -> Result<(), LedgerError> {
    let path = directory.join(FILE);
    match durable::remove(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(io("remove", &path))?,
    }
    durable::sync(directory).map_err(io("write", directory))
}
