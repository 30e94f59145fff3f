//! Stores the bootstrap operation, which is durable before the agent acts on it.
//!
//! Bootstrapping is a one-time operation and never a config field. Otherwise a first node that was
//! wiped and cut off from the others would start a second cluster from its config.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{ClockReading, LedgerError, io_error};
use crate::durable;

const FILE: &str = "bootstrap.order";

/// The progress of the bootstrap operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BootstrapState {
    /// The bootstrap was requested, and the agent works on it until the cluster exists.
    Ordered,
    /// The cluster was created. The bootstrap never runs again, even if data is lost.
    Done,
}

/// The stored request to create a new cluster on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapOperation {
    /// The format version of this file, currently 1.
    pub version: u32,
    /// The ID of the operation in events and the audit log.
    pub id: String,
    /// The identity of the client that requested the bootstrap.
    pub by: String,
    /// When the bootstrap was requested, in milliseconds since the Unix epoch.
    pub ordered_ms: i64,
    /// Whether the bootstrap is still open or done.
    pub state: BootstrapState,
    /// The ID of the boot in which the bootstrap was requested. Empty in records from earlier
    /// releases.
    #[serde(default)]
    pub boot: String,
}

pub(super) fn request(
    directory: &Path,
    by: &str,
    now: &ClockReading,
) -> Result<String, LedgerError> {
    match read(directory)? {
        Some(BootstrapOperation {
            id,
            state: BootstrapState::Ordered,
            ..
        }) => Ok(id),
        Some(BootstrapOperation {
            id,
            state: BootstrapState::Done,
            ..
        }) => Err(LedgerError::Bootstrapped { id }),
        None => {
            let operation = BootstrapOperation {
                version: 1,
                id: format!("bootstrap-{}", now.wall_ms),
                by: by.to_owned(),
                ordered_ms: now.wall_ms,
                state: BootstrapState::Ordered,
                boot: crate::boot::boot_id(),
            };
            write(directory, &operation)?;
            Ok(operation.id)
        }
    }
}

pub(super) fn finish(directory: &Path) -> Result<(), LedgerError> {
    match read(directory)? {
        Some(operation) if operation.state == BootstrapState::Ordered => write(
            directory,
            &BootstrapOperation {
                state: BootstrapState::Done,
                ..operation
            },
        ),
        _ => Ok(()),
    }
}

/// Cancels an unfinished bootstrap by removing its record.
pub(super) fn cancel(directory: &Path) -> Result<(), LedgerError> {
    if is_open(directory) {
        let path = directory.join(FILE);
        durable::remove_without_sync(&path).map_err(io_error("remove", &path))?;
    }
    // Sync even if the file is already gone, because an earlier removal may have been interrupted.
    durable::sync(directory).map_err(io_error("write", directory))
}

/// Whether a bootstrap is open. An unreadable record counts as open.
pub(super) fn is_open(directory: &Path) -> bool {
    let operation = read(directory);
    !matches!(operation, Ok(operation) if operation.as_ref().is_none_or(|o| o.state == BootstrapState::Done))
}

pub(super) fn read(directory: &Path) -> Result<Option<BootstrapOperation>, LedgerError> {
    super::read_json(directory, FILE)
}

fn write(directory: &Path, operation: &BootstrapOperation) -> Result<(), LedgerError> {
    super::write_json(directory, FILE, operation)
}
