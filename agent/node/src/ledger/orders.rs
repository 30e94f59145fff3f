//! Stores the bootstrap operation, which is durable before the agent acts on it.
//!
//! Bootstrapping is a one-time operation and never a config field. Otherwise a first node that was
//! wiped and cut off from the others would start a second cluster from its config.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LedgerError, Now, io};
use crate::durable;

const FILE: &str = "bootstrap.order";

/// The progress of the bootstrap operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OrderState {
    /// The bootstrap was requested, and the agent works on it until the cluster exists.
    Ordered,
    /// The cluster was created. The bootstrap never runs again, even if data is lost.
    Done,
}

/// The stored request to create a new cluster on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapOrder {
    /// The format version of this file, currently 1.
    pub version: u32,
    /// The ID of the operation in events and the audit log.
    pub id: String,
    /// The identity of the client that requested the bootstrap.
    pub by: String,
    /// When the bootstrap was requested, in milliseconds since the Unix epoch.
    pub ordered_ms: i64,
    /// Whether the bootstrap is still open or done.
    pub state: OrderState,
    /// The ID of the boot in which the bootstrap was requested. Empty in records from earlier
    /// releases.
    #[serde(default)]
    pub boot: String,
}

pub(super) fn order(directory: &Path, by: &str, now: &Now) -> Result<String, LedgerError> {
    match read(directory)? {
        Some(BootstrapOrder {
            id,
            state: OrderState::Ordered,
            ..
        }) => Ok(id),
        Some(BootstrapOrder {
            id,
            state: OrderState::Done,
            ..
        }) => Err(LedgerError::Bootstrapped { id }),
        None => {
            let order = BootstrapOrder {
                version: 1,
                id: format!("bootstrap-{}", now.wall_ms),
                by: by.to_owned(),
                ordered_ms: now.wall_ms,
                state: OrderState::Ordered,
                boot: crate::boot::boot_id(),
            };
            write(directory, &order)?;
            Ok(order.id)
        }
    }
}

pub(super) fn finish(directory: &Path) -> Result<(), LedgerError> {
    match read(directory)? {
        Some(order) if order.state == OrderState::Ordered => write(
            directory,
            &BootstrapOrder {
                state: OrderState::Done,
                ..order
            },
        ),
        _ => Ok(()),
    }
}

/// Cancels an unfinished bootstrap by removing its record.
pub(super) fn forget(directory: &Path) -> Result<(), LedgerError> {
    if bootstrapping(directory) {
        let path = directory.join(FILE);
        durable::remove(&path).map_err(io("remove", &path))?;
    }
    // Sync even if the file is already gone, because an earlier removal may have been interrupted.
    durable::sync(directory).map_err(io("write", directory))
}

/// Whether a bootstrap is open. An unreadable record counts as open.
pub(super) fn bootstrapping(directory: &Path) -> bool {
    let order = read(directory);
    !matches!(order, Ok(order) if order.as_ref().is_none_or(|o| o.state == OrderState::Done))
}

pub(super) fn read(directory: &Path) -> Result<Option<BootstrapOrder>, LedgerError> {
    super::read(directory, FILE)
}

fn write(directory: &Path, order: &BootstrapOrder) -> Result<(), LedgerError> {
    super::write(directory, FILE, order)
}
