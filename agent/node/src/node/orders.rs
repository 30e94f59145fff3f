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

use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::observed::{OpenOrder, Retire};

use crate::kube::drain::Draining;
use crate::{NodeError, Tell, durable, files};

/// The minimum delay between accepting an operation and shutting down, so that the API response can
/// reach the client.
pub const ANSWER_FIRST: Duration = Duration::from_secs(1);

const FILE: &str = "machine.order";

/// Holds the open machine operation. The API submits operations, and the reconciler carries them
/// out.
pub struct Orders {
    of_boot: PathBuf,
    lasting: PathBuf,
    tell: Tell,
    open: Mutex<Option<Open>>,
    /// Cloned by each API call that is checking whether the machine may go down.
    asking: Arc<()>,
    /// Held during the steps that a cancellation must not overtake.
    gate: tokio::sync::Mutex<()>,
}

struct Open {
    order: MachineOrder,
    drain: Option<Draining>,
    retire: Retire,
    committed: bool,
    /// When this run of the agent accepted the operation. `None` if it was read from a record.
    given: Option<Instant>,
    stepped: Instant,
}

impl Open {
    fn new(order: MachineOrder) -> Self {
        Self {
            order,
            drain: None,
            retire: Retire::Nothing,
            committed: false,
            given: None,
            stepped: Instant::now(),
        }
    }
}

impl Orders {
    /// Creates the store, and loads any operation that an earlier run left in the notes directory
    /// or the ledger directory.
    pub fn new(notes: &Path, ledger: &Path, tell: Tell) -> Arc<Self> {
        let this = Self {
            of_boot: notes.join(FILE),
            lasting: ledger.join(FILE),
            tell,
            open: Mutex::default(),
            asking: Arc::default(),
            gate: tokio::sync::Mutex::default(),
        };
        *this.lock() = this.read();
        Arc::new(this)
    }

    /// Returns an empty store for tests that submit no operation.
    #[cfg(test)]
    pub(crate) fn none() -> Arc<Self> {
        Self::new(
            Path::new("/nowhere"),
            Path::new("/nowhere"),
            Arc::new(|_, _| {}),
        )
    }

    fn read(&self) -> Option<Open> {
        [&self.of_boot, &self.lasting].into_iter().find_map(|path| {
            let read = serde_json::from_str(&files::note(path)?);
            read.inspect_err(|e| (self.tell)(FILE, format!("ignoring the damaged operation record: {e}")))
                .ok()
                .map(Open::new)
        })
    }

    /// Returns a guard that counts as an operation in progress. While it is held, the reconciler
    /// keeps the maintenance lock, which is acquired before the operation is submitted.
    pub fn asking(&self) -> Arc<()> {
        Arc::clone(&self.asking)
    }

    /// Whether an operation is open, or a request for one is being processed.
    pub fn in_progress(&self) -> bool {
        Arc::strong_count(&self.asking) > 1 || self.lock().is_some()
    }

    /// Returns the open operation, if any.
    pub fn open(&self) -> Option<MachineOrder> {
        self.lock().as_ref().map(|open| open.order.clone())
    }

    /// Records an operation and returns its ID, or the ID of an open operation that covers it. If a
    /// conflicting operation is open, the error is that operation's ID. A forced operation replaces
    /// the open one.
    pub fn give(&self, order: MachineOrder) -> Result<String, String> {
        let mut open = self.lock();
        // A committed operation can be replaced, because the shutdown may have failed since. An
        // upgrade never replaces a reset: the new version might ignore the reset in its ledger
        // until a later version finds it.
        let upgrade = matches!(order.verb, MachineVerb::Upgrade { .. });
        let stands = |other: &&Open| {
            (!other.committed && !order.force)
                || (upgrade && matches!(other.order.verb, MachineVerb::Reset(_)))
        };
        if let Some(other) = open.as_ref().filter(stands) {
            let id = other.order.id.clone();
            return if other.order.verb.covers(&order.verb) {
                Ok(id)
            } else {
                Err(id)
            };
        }
        let write = |path| durable::replace(path, &serde_json::to_vec(&order)?, 0o600);
        let lasting =
            matches!(order.verb, MachineVerb::Reset(_)).then_some((&self.lasting, "a reboot"));
        for (path, with) in lasting
            .into_iter()
            .chain([(&self.of_boot, "a restart of the agent")])
        {
            if let Err(error) = write(path) {
                (self.tell)(
                    &order.id,
                    format!(
                        "the operation may not survive {with}: cannot write {}: {error}",
                        path.display()
                    ),
                );
            }
        }
        Ok(open
            .insert(Open {
                given: Some(Instant::now()),
                ..Open::new(order)
            })
            .order
            .id
            .clone())
    }

    /// Removes the operation with this ID permanently. A reset that a forced reboot had postponed
    /// then becomes the open operation again.
    pub fn forget(&self, id: &str) -> Result<(), NodeError> {
        let mut open = self.lock();
        let Some(order) = open
            .as_ref()
            .map(|open| &open.order)
            .filter(|order| order.id == id)
        else {
            return Ok(());
        };
        if matches!(order.verb, MachineVerb::Reset(_)) {
            let gone = if self.lasting.exists() {
                durable::remove(&self.lasting)
            } else {
                Ok(())
            };
            gone.and_then(|()| self.lasting.parent().map_or(Ok(()), durable::sync))
                .map_err(|source| NodeError::File {
                    operation: "remove",
                    path: self.lasting.display().to_string(),
                    source,
                })?;
        }
        files::forget_note(&self.of_boot)?;
        *open = self.read();
        Ok(())
    }

    pub(crate) fn seen(&self) -> Option<(OpenOrder, Retire)> {
        self.lock().as_ref().map(|open| {
            let seen = OpenOrder {
                order: open.order.clone(),
                drain: open.drain.as_ref().map(|drain| drain.seen.clone()),
                idle: open.stepped.elapsed(),
                committed: open.committed,
            };
            (seen, open.retire)
        })
    }

    /// Runs `step` on the open operation, or fails as canceled if `id` is no longer open.
    fn step<T>(&self, id: &str, step: impl FnOnce(&mut Open) -> T) -> Result<T, NodeError> {
        let mut open = self.lock();
        let open = open
            .as_mut()
            .filter(|open| open.order.id == id)
            .ok_or(NodeError::CalledOff)?;
        open.stepped = Instant::now();
        Ok(step(open))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
