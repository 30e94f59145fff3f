//! The open order to go down. Its record outlives the agent. That of a reset is in the ledger; the others end with the boot
//! and are on tmpfs, so that a full disk prevents none and none restarts a machine twice.

mod steps;
mod virtual_ip;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::observed::{OpenOrder, Retire};

use crate::kube::drain::Draining;
use crate::{NodeError, Tell, durable, files};

/// Between an order and the end of the agent: time for the answer to leave.
pub const ANSWER_FIRST: Duration = Duration::from_secs(1);

const FILE: &str = "machine.order";

/// Shared by the API, which gives them, and the loop.
pub struct Orders {
    of_boot: PathBuf,
    lasting: PathBuf,
    tell: Tell,
    open: Mutex<Option<Open>>,
    /// Shared with each call that asks whether the machine may go down.
    asking: Arc<()>,
    /// Held by steps that calling off must not overtake.
    gate: tokio::sync::Mutex<()>,
}

struct Open {
    order: MachineOrder,
    drain: Option<Draining>,
    retire: Retire,
    committed: bool,
    /// When this run of the agent has taken it, if it has.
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
    /// With what an earlier run has left in the folders of this boot's notes and of the ledger.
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

    /// For tests that give none.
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
            read.inspect_err(|e| (self.tell)(FILE, format!("is damaged, and passed over: {e}")))
                .ok()
                .map(Open::new)
        })
    }

    /// While this is held the loop keeps the maintenance lock, which is taken before there is an order.
    pub fn asking(&self) -> Arc<()> {
        Arc::clone(&self.asking)
    }

    /// Whether one is open, or being asked for.
    pub fn in_progress(&self) -> bool {
        Arc::strong_count(&self.asking) > 1 || self.lock().is_some()
    }

    /// The one that is open.
    pub fn open(&self) -> Option<MachineOrder> {
        self.lock().as_ref().map(|open| open.order.clone())
    }

    /// Records an order, or finds that it is open already: its id. The error is another that is open; a forced one takes its place.
    pub fn give(&self, order: MachineOrder) -> Result<String, String> {
        let mut open = self.lock();
        // One that systemd has taken over may have come to nothing since.
        // A reset would wait in the ledger of a version that may pass over it, until a later one finds it.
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
            matches!(order.verb, MachineVerb::Reset(_)).then_some((&self.lasting, "this boot"));
        for (path, with) in lasting
            .into_iter()
            .chain([(&self.of_boot, "this run of the agent")])
        {
            if let Err(error) = write(path) {
                (self.tell)(
                    &order.id,
                    format!(
                        "may end with {with}: cannot write {}: {error}",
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

    /// Forgets it for good. A reset that a forced reboot had put off is open again then.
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

    /// A step of this order, if it is still the open one.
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
