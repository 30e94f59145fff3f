//! The durable memory of the machine: accepted documents by generation, and
//! one-shot orders.
//!
//! On disk, version 1 (frozen in `ledger/tests.rs`), under one directory:
//! - `NNNNNNNNNN.generation`: a header line, a line of metadata, the document
//!   exactly as accepted. Never changed once written.
//! - `NNNNNNNNNN.confirmed`, `NNNNNNNNNN.reverted`: empty marks.
//! - `NNNNNNNNNN.unproven`: who has to answer before it is kept, see [`witnesses`].
//! - `bootstrap.order`: the one-shot order, see [`orders`].
//! - `machine.order`: an open reset, which the agent's `Orders` keep here.
//! - `control-planes`: where they are, see [`control_planes`].
//! - `etcd.membership`: this machine's member of etcd, see [`membership`].
//! - `extras`: which extra settings programs have run with, see [`extras`].
//! - `minors`, `minors.copy`: the minors of Kubernetes and etcd that the machine keeps to, see [`image`].
//! - `etcd.order`, `etcd-snapshot-SHA256`: the last order about it, and what came with it, see [`etcd`].
//!
//! Every write is: temporary file, fsync, rename, fsync of the directory; only
//! then is anything acknowledged. A power cut leaves either the old state or
//! the new one. What is in force is *computed* from these files each time, so
//! there is no pointer that could disagree with them.

mod control_planes;
mod entry;
mod etcd;
mod extras;
mod force;
mod image;
mod membership;
mod orders;
mod remembered;
#[cfg(test)]
mod tests;
mod witnesses;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use machine_config::Bundle;
use machine_plan::minors::{Image, Pins};

use crate::boot::Now;
use crate::durable;

pub use entry::{Entry, Generation, Mode, State};
pub use extras::{Extras, Ran, RefusedSettings};
pub use force::Earlier;
pub(crate) use image::pins;
pub use orders::{BootstrapOrder, OrderState};
pub use witnesses::Witnesses;

/// Generations kept; the one in force and the last confirmed are kept beyond it.
const KEPT: usize = 64;

/// What the ledger refuses or cannot do.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// A file operation failed; nothing was acknowledged.
    #[error("ledger: cannot {operation} {}", path.display())]
    Io {
        /// The operation, in words.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Somebody else wrote first.
    #[error("the newest generation is {newest}, not {expected}: read it again, then repeat")]
    Stale {
        /// What the caller expected.
        expected: u64,
        /// What is there.
        newest: u64,
    },
    /// No such generation, or not a readable one.
    #[error("generation {0} is not in the ledger, or cannot be read")]
    Missing(u64),
    /// Nothing is being tried.
    #[error("no try is pending: there is nothing to confirm")]
    NoTry,
    /// Another generation is being tried.
    #[error("generation {pending} is being tried, not {asked}")]
    OtherTry {
        /// The one that is.
        pending: u64,
        /// The one asked for.
        asked: u64,
    },
    /// This machine has been a member already.
    #[error(
        "bootstrap was ordered before as {id} and the cluster was made; a second one would lose it"
    )]
    Bootstrapped {
        /// The finished order.
        id: String,
    },
}

/// The last failed write to the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteFailure {
    /// The operation, the path and the cause.
    pub message: String,
    /// Distinguishes a full or read-only file system from other causes.
    pub kind: std::io::ErrorKind,
}

impl WriteFailure {
    fn of(error: &LedgerError) -> Option<Self> {
        let LedgerError::Io { source, .. } = error else {
            return None;
        };
        Some(Self {
            message: format!("{error}: {source}"),
            kind: source.kind(),
        })
    }
}

/// A document on its way into the ledger.
pub struct Acceptance {
    /// The stream exactly as received.
    pub text: String,
    /// What it says, already valid.
    pub bundle: Bundle,
    /// The sender's wall clock, milliseconds since the epoch, where it told it.
    pub sent_ms: Option<i64>,
    /// The sender's identity.
    pub by: String,
    /// When it takes force.
    pub mode: Mode,
    /// Refused unless this is the newest generation's number.
    pub expected: Option<u64>,
}

impl Acceptance {
    /// To take force at once, whatever was before.
    pub fn new(text: String, bundle: Bundle, by: String) -> Self {
        Self {
            text,
            bundle,
            sent_ms: None,
            by,
            mode: Mode::Auto,
            expected: None,
        }
    }
}

/// See the module's text. Its methods do blocking file work, fsync included.
pub struct Ledger {
    directory: PathBuf,
    clock: Box<dyn Fn() -> Now + Send + Sync>,
    /// What this system's image has, where it is known.
    image: Option<Image>,
    inner: Mutex<Inner>,
    /// Why the last write failed.
    trouble: Mutex<Option<WriteFailure>>,
}

struct Inner {
    entries: Vec<Arc<Entry>>,
    unreadable: Vec<(u64, String)>,
    newest: u64,
    pins: Pins,
    /// Whether their second file was left behind by a run that ended between the two.
    copy_is_behind: bool,
}

impl Ledger {
    /// Reads what is there; a file that cannot be read is named in
    /// [`Ledger::unreadable`] and passed over, never deleted.
    pub fn open(
        directory: &Path,
        clock: impl Fn() -> Now + Send + Sync + 'static,
    ) -> Result<Self, LedgerError> {
        durable::make_directories(directory).map_err(io("make", directory))?;
        etcd::tidy_up(directory);
        let (entries, mut unreadable, newest) = entry::read_all(directory)?;
        let (pins, wrong) = image::read(directory);
        let copy_is_behind = wrong.is_none() && image::files_differ(directory);
        unreadable.extend(wrong.map(|why| (u64::MAX, why)));
        let inner = Mutex::new(Inner {
            entries,
            unreadable,
            newest,
            pins: pins.booted(&clock().boot_id),
            copy_is_behind,
        });
        Ok(Self {
            directory: directory.to_owned(),
            clock: Box::new(clock),
            image: None,
            inner,
            trouble: Mutex::default(),
        })
    }

    /// Why the ledger cannot be written, if a write failed and a trial write
    /// fails still: room that is there again is noticed without a new document.
    pub fn unwritable(&self) -> Option<WriteFailure> {
        let mut trouble = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        trouble.as_ref()?;
        let path = self.directory.join("trial");
        let trial = durable::replace(&path, b"machined", 0o600).map_err(io("write", &path));
        let _ = std::fs::remove_file(&path);
        *trouble = trial.err().and_then(|error| WriteFailure::of(&error));
        trouble.clone()
    }

    fn watched<T>(&self, result: Result<T, LedgerError>) -> Result<T, LedgerError> {
        if let Err(error @ LedgerError::Io { .. }) = &result {
            let mut trouble = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
            *trouble = WriteFailure::of(error);
        }
        result
    }

    /// The generation in force now, if any.
    pub fn current(&self) -> Option<Arc<Entry>> {
        force::current(&self.lock().entries, &(self.clock)()).cloned()
    }

    /// What was in force before, oldest first.
    pub fn earlier(&self) -> Vec<Earlier> {
        force::earlier(&self.lock().entries, &(self.clock)())
    }

    /// The readable entry with this number; 0 is the newest.
    pub fn get(&self, number: u64) -> Result<Arc<Entry>, LedgerError> {
        let inner = self.lock();
        let found = match number {
            0 => inner.entries.last(),
            n => inner.entries.iter().find(|e| e.generation.number == n),
        };
        found.cloned().ok_or(LedgerError::Missing(number))
    }

    /// All readable generations, oldest first, with their state now.
    pub fn list(&self) -> Vec<(Generation, State)> {
        let (inner, now) = (self.lock(), (self.clock)());
        inner
            .entries
            .iter()
            .map(|e| (e.generation.clone(), force::state(e, &now)))
            .collect()
    }

    /// Files that are there and cannot be used, in words. Damage older than the
    /// newest good generation concerns nobody any more.
    pub fn unreadable(&self) -> Vec<String> {
        let inner = self.lock();
        let newest = inner.entries.last().map_or(0, |e| e.generation.number);
        let damage = inner.unreadable.iter().filter(|(n, _)| *n >= newest);
        damage.map(|(_, why)| why.clone()).collect()
    }

    /// The highest number that a generation has, readable or not.
    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    /// Stores a document. Durable when it returns.
    pub fn accept(&self, acceptance: Acceptance) -> Result<u64, LedgerError> {
        self.accept_if(acceptance, Witnesses::default())
    }

    /// The same for one that goes back by itself unless these are heard from (`proof.rs`).
    pub fn accept_if(&self, acceptance: Acceptance, heard: Witnesses) -> Result<u64, LedgerError> {
        let mut inner = self.lock();
        if let Some(expected) = acceptance.expected.filter(|e| *e != inner.newest) {
            return Err(LedgerError::Stale {
                expected,
                newest: inner.newest,
            });
        }
        let mut entry = Entry::new(inner.newest + 1, acceptance, &(self.clock)());
        entry.run_on(self.image.as_ref(), &inner.pins);
        entry.unproven = Some(heard).filter(|heard| heard.any());
        if let Err(refused) = self.watched(entry.write(&self.directory)) {
            // It may be there as a whole: who hears an error must not find it in force after the next start.
            entry::remove(&self.directory, entry.generation.number);
            // Where the disk does not even take that, nothing more can be done.
            let _ = durable::sync(&self.directory);
            return Err(refused);
        }
        inner.newest = entry.generation.number;
        inner.entries.push(Arc::new(entry));
        self.prune(&mut inner);
        Ok(inner.newest)
    }

    /// Makes the pending try permanent. `None`: whichever is pending.
    pub fn confirm(&self, generation: Option<u64>) -> Result<u64, LedgerError> {
        let mut inner = self.lock();
        let now = (self.clock)();
        let unproven = || force::unproven(&inner.entries, &now).map(|(number, _)| number);
        let pending = force::trying(&inner.entries, &now).or_else(unproven);
        let pending = pending.ok_or(LedgerError::NoTry)?;
        if let Some(asked) = generation.filter(|g| *g != pending) {
            return Err(LedgerError::OtherTry { pending, asked });
        }
        self.watched(entry::mark(&self.directory, pending, "confirmed"))?;
        entry::change(&mut inner.entries, pending, |e| e.confirmed = true);
        Ok(pending)
    }

    /// The generation in force, if it has yet to prove itself, and by whom.
    pub fn unproven(&self) -> Option<(u64, Witnesses)> {
        force::unproven(&self.lock().entries, &(self.clock)())
    }

    /// Takes a generation out of force that has not proved itself. What is in force then.
    pub fn take_back(&self, number: u64) -> Result<u64, LedgerError> {
        let mut inner = self.lock();
        self.watched(entry::mark(&self.directory, number, "reverted"))?;
        entry::change(&mut inner.entries, number, |e| e.reverted = true);
        let current = force::current(&inner.entries, &(self.clock)());
        Ok(current.map_or(0, |e| e.generation.number))
    }

    /// When the pending try goes back by itself: its generation and the
    /// milliseconds left.
    pub fn pending_try(&self) -> Option<(u64, u64)> {
        let (inner, now) = (self.lock(), (self.clock)());
        let number = force::trying(&inner.entries, &now)?;
        let entry = inner
            .entries
            .iter()
            .find(|e| e.generation.number == number)?;
        Some((number, force::left(entry, &now)))
    }

    /// Marks tries whose time is over as reverted and returns their numbers.
    /// Only a record for people: an expired try is out of force without it.
    pub fn sweep(&self) -> Result<Vec<u64>, LedgerError> {
        let mut inner = self.lock();
        let now = (self.clock)();
        let over = force::expired(&inner.entries, &now);
        for number in &over {
            self.watched(entry::mark(&self.directory, *number, "reverted"))?;
            entry::change(&mut inner.entries, *number, |e| e.reverted = true);
        }
        Ok(over)
    }

    /// Makes an old generation's document the newest one.
    pub fn rollback(
        &self,
        number: u64,
        expected: Option<u64>,
        by: String,
        heard: Witnesses,
    ) -> Result<u64, LedgerError> {
        let old = self.get(number)?;
        let accepted = Acceptance {
            expected,
            ..Acceptance::new(old.text.expose().to_owned(), old.bundle.clone(), by)
        };
        self.accept_if(accepted, heard)
    }

    /// Records the order to make this machine the first member of a new
    /// cluster; the same order again is the same id.
    pub fn order_bootstrap(&self, by: &str) -> Result<String, LedgerError> {
        let _one_writer = self.lock();
        self.watched(orders::order(&self.directory, by, &(self.clock)()))
    }

    /// The order, if there is one.
    pub fn bootstrap_order(&self) -> Result<Option<BootstrapOrder>, LedgerError> {
        orders::read(&self.directory)
    }

    /// Whether an order is being carried out.
    pub fn bootstrapping(&self) -> bool {
        orders::bootstrapping(&self.directory)
    }

    /// Records that the cluster exists; the order is never acted on again.
    pub fn finish_bootstrap(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(orders::finish(&self.directory))
    }

    /// Calls an order off that is not carried out yet. Only for a machine whose etcd has no data.
    pub fn forget_bootstrap(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(orders::forget(&self.directory))
    }

    fn prune(&self, inner: &mut Inner) {
        let now = (self.clock)();
        let current = force::current(&inner.entries, &now).map(|e| e.generation.number);
        let fallback = force::last_confirmed(&inner.entries, &now);
        while inner.entries.len() > KEPT {
            let number = inner.entries[0].generation.number;
            if Some(number) == current || Some(number) == fallback {
                break;
            }
            // A leftover costs a few kilobytes and is tried again next time.
            entry::remove(&self.directory, number);
            inner.entries.remove(0);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An error's message, followed by its I/O error.
fn describe(error: &LedgerError) -> String {
    WriteFailure::of(error).map_or_else(|| error.to_string(), |failure| failure.message)
}

/// One file of what is remembered; none where it is not there.
fn read<T: serde::de::DeserializeOwned>(
    directory: &Path,
    file: &str,
) -> Result<Option<T>, LedgerError> {
    let path = directory.join(file);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map_err(|e| io("understand", &path)(e.into()))
            .map(Some),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(io("read", &path)(e)),
    }
}

/// The same of one that must have the version that this agent knows.
fn read_known<T: serde::de::DeserializeOwned>(
    directory: &Path,
    file: &str,
    known: u32,
    version: fn(&T) -> u32,
) -> Result<Option<T>, LedgerError> {
    let kept = read(directory, file)?;
    match kept.as_ref().map(version) {
        Some(other) if other != known => {
            let why = format!("its version is {other}, this agent knows {known}");
            Err(io("understand", &directory.join(file))(
                std::io::Error::other(why),
            ))
        }
        _ => Ok(kept),
    }
}

/// One file of what is remembered, as a whole.
fn write(directory: &Path, file: &str, kept: &impl serde::Serialize) -> Result<(), LedgerError> {
    let path = directory.join(file);
    let bytes = serde_json::to_vec(kept).map_err(|e| io("encode", &path)(e.into()))?;
    durable::replace(&path, &bytes, 0o600).map_err(io("write", &path))
}

fn io(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> LedgerError {
    let path = path.to_owned();
    move |source| LedgerError::Io {
        operation,
        path,
        source,
    }
}
