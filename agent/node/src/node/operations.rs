//! Tracks the open machine operation: a reboot, shutdown, upgrade or reset. Its record survives a
//! restart of the agent.
//!
//! A reset is recorded in the ledger. The other operations are recorded on tmpfs and end with the
//! boot, so a full disk cannot block them and they cannot reboot a machine twice.

mod steps;
mod virtual_ip;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::reconcile::observed::{PendingOperation, StoppedControlPlanePods};

use crate::kube::drain::DrainSession;
use crate::{EventSink, NodeError, durable, files};

/// The minimum delay between accepting an operation and shutting down, so that the API response can
/// reach the client.
pub const MIN_DELAY_BEFORE_SHUTDOWN: Duration = Duration::from_secs(1);

const FILE: &str = "machine.order";

/// Holds the open machine operation. The API submits operations, and the reconciler carries them
/// out.
pub struct OperationStore {
    boot_record: PathBuf,
    durable_record: PathBuf,
    record_event: EventSink,
    open: Mutex<Option<OperationProgress>>,
    /// Cloned by each API call that is checking whether the machine may go down.
    pending_requests: Arc<()>,
    /// Held during the steps that a cancellation must not overtake.
    gate: tokio::sync::Mutex<()>,
}

struct OperationProgress {
    operation: MachineOperation,
    drain: Option<DrainSession>,
    retire: StoppedControlPlanePods,
    committed: bool,
    /// When this run of the agent accepted the operation. `None` if it was read from a record.
    accepted_at: Option<Instant>,
    last_step_at: Instant,
}

impl OperationProgress {
    fn new(operation: MachineOperation) -> Self {
        Self {
            operation,
            drain: None,
            retire: StoppedControlPlanePods::Nothing,
            committed: false,
            accepted_at: None,
            last_step_at: Instant::now(),
        }
    }
}

impl OperationStore {
    /// Creates the store, and loads any operation that an earlier run left in the notes directory
    /// or the ledger directory.
    pub fn new(notes: &Path, ledger: &Path, record_event: EventSink) -> Arc<Self> {
        let store = Self {
            boot_record: notes.join(FILE),
            durable_record: ledger.join(FILE),
            record_event,
            open: Mutex::default(),
            pending_requests: Arc::default(),
            gate: tokio::sync::Mutex::default(),
        };
        *store.lock() = store.read();
        Arc::new(store)
    }

    /// Returns an empty store for tests that submit no operation.
    #[cfg(test)]
    pub(crate) fn empty() -> Arc<Self> {
        Self::new(
            Path::new("/nowhere"),
            Path::new("/nowhere"),
            Arc::new(|_, _| {}),
        )
    }

    fn read(&self) -> Option<OperationProgress> {
        [&self.boot_record, &self.durable_record]
            .into_iter()
            .find_map(|path| {
                let read = serde_json::from_str(&files::read_per_boot_note(path)?);
                read.inspect_err(|e| {
                    (self.record_event)(FILE, format!("ignoring the damaged operation record: {e}"))
                })
                .ok()
                .map(OperationProgress::new)
            })
    }

    /// Returns a guard that counts as an operation in progress. While it is held, the reconciler
    /// keeps the maintenance lock, which is acquired before the operation is submitted.
    pub fn pending_request_guard(&self) -> Arc<()> {
        Arc::clone(&self.pending_requests)
    }

    /// Whether an operation is open, or a request for one is being processed.
    pub fn has_open_or_pending_operation(&self) -> bool {
        Arc::strong_count(&self.pending_requests) > 1 || self.lock().is_some()
    }

    /// Returns the open operation, if any.
    pub fn current_operation(&self) -> Option<MachineOperation> {
        self.lock().as_ref().map(|open| open.operation.clone())
    }

    /// Records an operation and returns its ID, or the ID of an open operation that covers it. If a
    /// conflicting operation is open, the error is that operation's ID. A forced operation replaces
    /// the open one.
    pub fn submit(&self, operation: MachineOperation) -> Result<String, ConflictingOperation> {
        let mut open = self.lock();
        // A committed operation can be replaced, because the shutdown may have failed since. An
        // upgrade never replaces a reset: the new version might ignore the reset in its ledger
        // until a later version finds it.
        let upgrade = matches!(operation.verb, MachineOperationKind::Upgrade { .. });
        let blocks = |other: &&OperationProgress| {
            (!other.committed && !operation.force)
                || (upgrade && matches!(other.operation.verb, MachineOperationKind::Reset(_)))
        };
        if let Some(other) = open.as_ref().filter(blocks) {
            let id = other.operation.id.clone();
            return if other.operation.verb.satisfies(&operation.verb) {
                Ok(id)
            } else {
                Err(ConflictingOperation { id })
            };
        }
        let write = |path| durable::write_atomically(path, &serde_json::to_vec(&operation)?, 0o600);
        let durable_record = matches!(operation.verb, MachineOperationKind::Reset(_))
            .then_some((&self.durable_record, "a reboot"));
        for (path, loses_it) in durable_record
            .into_iter()
            .chain([(&self.boot_record, "a restart of the agent")])
        {
            if let Err(error) = write(path) {
                (self.record_event)(
                    &operation.id,
                    format!(
                        "the operation may not survive {loses_it}: cannot write {}: {error}",
                        path.display()
                    ),
                );
            }
        }
        Ok(open
            .insert(OperationProgress {
                accepted_at: Some(Instant::now()),
                ..OperationProgress::new(operation)
            })
            .operation
            .id
            .clone())
    }

    /// Removes the operation with this ID permanently. A reset that a forced reboot had postponed
    /// then becomes the open operation again.
    pub fn remove(&self, id: &str) -> Result<(), NodeError> {
        let mut open = self.lock();
        let Some(operation) = open
            .as_ref()
            .map(|open| &open.operation)
            .filter(|operation| operation.id == id)
        else {
            return Ok(());
        };
        if matches!(operation.verb, MachineOperationKind::Reset(_)) {
            let removed = if self.durable_record.exists() {
                durable::remove_without_sync(&self.durable_record)
            } else {
                Ok(())
            };
            removed
                .and_then(|()| self.durable_record.parent().map_or(Ok(()), durable::sync))
                .map_err(|source| NodeError::File {
                    operation: "remove",
                    path: self.durable_record.display().to_string(),
                    source,
                })?;
        }
        files::remove_per_boot_note(&self.boot_record)?;
        *open = self.read();
        Ok(())
    }

    pub(crate) fn observe_current_operation(
        &self,
    ) -> Option<(PendingOperation, StoppedControlPlanePods)> {
        self.lock().as_ref().map(|open| {
            let observed = PendingOperation {
                order: open.operation.clone(),
                drain: open.drain.as_ref().map(|drain| drain.status.clone()),
                idle: open.last_step_at.elapsed(),
                committed: open.committed,
            };
            (observed, open.retire)
        })
    }

    /// Runs `step` on the open operation, or fails as cancelled if `id` is no longer open.
    fn step<T>(
        &self,
        id: &str,
        step: impl FnOnce(&mut OperationProgress) -> T,
    ) -> Result<T, NodeError> {
        let mut open = self.lock();
        let open = open
            .as_mut()
            .filter(|open| open.operation.id == id)
            .ok_or(NodeError::Cancelled)?;
        open.last_step_at = Instant::now();
        Ok(step(open))
    }

    fn lock(&self) -> MutexGuard<'_, Option<OperationProgress>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An operation was refused because another operation is in progress.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("operation {id} is in progress")]
pub struct ConflictingOperation {
    /// The ID of the operation in progress.
    pub id: String,
}

#[cfg(test)]
mod tests;
