//! The machine's durable state: accepted configs by generation, and one-time operations.
//!
//! Format version 1, which `ledger/tests.rs` freezes, has these files in one directory:
//! - `NNNNNNNNNN.generation`: a header line, a line of metadata, and the config exactly as
//!   accepted. It is never modified.
//! - `NNNNNNNNNN.confirmed`, `NNNNNNNNNN.reverted`: empty marker files.
//! - `NNNNNNNNNN.unproven`: the peers that must respond before the generation is kept; see
//!   [`network_trial`].
//! - `bootstrap.order`: the bootstrap operation; see [`bootstrap`].
//! - `machine.order`: an open reset, which the agent's store of machine operations keeps here.
//! - `control-planes`: the addresses of the control planes; see [`control_planes`].
//! - `etcd.membership`: this machine's etcd membership; see [`membership`].
//! - `extras`: the extra settings with which components have run; see [`extras`].
//! - `minors`, `minors.copy`: the Kubernetes and etcd minor versions to which the machine is
//!   pinned; see [`image`].
//! - `etcd.order`, `etcd-snapshot-SHA256`: the last etcd operation and its snapshot; see [`etcd`].
//!
//! Every write goes to a temporary file, which is fsynced and renamed before the directory is
//! fsynced. Only then is the change acknowledged, so a power cut leaves either the old state or the
//! new one. The active generation is *computed* from these files each time, so there is no pointer
//! that could disagree with them.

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

/// How many config generations are kept. The active and the last confirmed generation are kept even
/// beyond this limit.
const KEPT: usize = 64;

/// A request that the ledger rejected, or a failed file operation.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// A file operation failed, so the change was not acknowledged.
    #[error("ledger: cannot {operation} {}", path.display())]
    Io {
        /// The verb that follows "cannot" in the message.
        operation: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// Another client stored a config since the caller read it.
    #[error("the newest config generation is {newest}, not {expected}: read the config again, then retry")]
    Stale {
        /// The generation that the caller expected to be the newest.
        expected: u64,
        /// The generation that is actually the newest.
        newest: u64,
    },
    /// The generation does not exist or cannot be read.
    #[error("config generation {0} is not in the ledger, or cannot be read")]
    Missing(u64),
    /// No config in `try` mode is waiting for confirmation.
    #[error("there is nothing to confirm: no config applied in try mode is pending")]
    NoTry,
    /// The generation that is waiting for confirmation is not the requested one.
    #[error("the config waiting for confirmation is generation {pending}, not {asked}")]
    OtherTry {
        /// The generation that is waiting for confirmation.
        pending: u64,
        /// The generation that the caller wanted to confirm.
        asked: u64,
    },
    /// This machine has already bootstrapped a cluster.
    #[error(
        "this machine already bootstrapped a cluster (operation {id}); bootstrapping again would destroy that cluster"
    )]
    Bootstrapped {
        /// The ID of the completed bootstrap operation.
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

/// A validated config and its metadata, ready to be stored in the ledger as a new generation.
pub struct Acceptance {
    /// The config's YAML text, exactly as it was received.
    pub text: String,
    /// The parsed and validated form of `text`.
    pub bundle: Bundle,
    /// The sender's wall clock time in milliseconds since the Unix epoch, if the sender provided
    /// it.
    pub sent_ms: Option<i64>,
    /// The identity of the client that sent the config.
    pub by: String,
    /// The apply mode, which determines when the config becomes active.
    pub mode: Mode,
    /// If set, the config is rejected unless this is the number of the newest generation.
    pub expected: Option<u64>,
}

impl Acceptance {
    /// Creates a submission that takes effect immediately, regardless of the newest generation.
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

/// The machine's durable store of config generations and operations. Its methods block on file I/O,
/// including fsync.
pub struct Ledger {
    directory: PathBuf,
    clock: Box<dyn Fn() -> Now + Send + Sync>,
    /// The Kubernetes and etcd versions in the running image, if known.
    image: Option<Image>,
    inner: Mutex<Inner>,
    /// The most recent write failure, until a write succeeds again.
    trouble: Mutex<Option<WriteFailure>>,
}

struct Inner {
    entries: Vec<Arc<Entry>>,
    unreadable: Vec<(u64, String)>,
    newest: u64,
    pins: Pins,
    /// Whether `minors.copy` differs from `minors`, because an earlier run stopped between the two
    /// writes.
    copy_is_behind: bool,
}

impl Ledger {
    /// Opens the ledger in `directory`. A file that cannot be read is skipped and listed by
    /// [`Ledger::unreadable_files`], but never deleted.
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

    /// Returns why the ledger cannot be written, if an earlier write failed and a test write still
    /// fails. The test write detects freed disk space without waiting for a new config.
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

    /// Returns the active config generation, if there is one.
    pub fn current(&self) -> Option<Arc<Entry>> {
        force::current(&self.lock().entries, &(self.clock)()).cloned()
    }

    /// Returns the generations that were active before the current one, oldest first.
    pub fn earlier(&self) -> Vec<Earlier> {
        force::earlier(&self.lock().entries, &(self.clock)())
    }

    /// Returns the generation with this number, or the newest readable generation if `number` is 0.
    pub fn get(&self, number: u64) -> Result<Arc<Entry>, LedgerError> {
        let inner = self.lock();
        let found = match number {
            0 => inner.entries.last(),
            n => inner.entries.iter().find(|e| e.generation.number == n),
        };
        found.cloned().ok_or(LedgerError::Missing(number))
    }

    /// Lists all readable generations with their current state, oldest first.
    pub fn list(&self) -> Vec<(Generation, State)> {
        let (inner, now) = (self.lock(), (self.clock)());
        inner
            .entries
            .iter()
            .map(|e| (e.generation.clone(), force::state(e, &now)))
            .collect()
    }

    /// Returns a message for each ledger file that cannot be read. Damaged generations that are
    /// older than the newest readable one no longer matter and are omitted.
    pub fn unreadable(&self) -> Vec<String> {
        let inner = self.lock();
        let newest = inner.entries.last().map_or(0, |e| e.generation.number);
        let damage = inner.unreadable.iter().filter(|(n, _)| *n >= newest);
        damage.map(|(_, why)| why.clone()).collect()
    }

    /// Returns the highest generation number, including those of unreadable generations.
    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    /// Stores a config as a new generation and returns its number. The config is durable when this
    /// returns.
    pub fn accept(&self, acceptance: Acceptance) -> Result<u64, LedgerError> {
        self.accept_if(acceptance, Witnesses::default())
    }

    /// Stores a config like [`Ledger::accept`], but with a network trial: the config is rolled back
    /// automatically unless `peers` still respond.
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
            // The file may be complete despite the error. Remove it, so that a config that was
            // reported as failed is not active after a restart.
            entry::remove(&self.directory, entry.generation.number);
            // If the disk fails this too, nothing more can be done.
            let _ = durable::sync(&self.directory);
            return Err(refused);
        }
        inner.newest = entry.generation.number;
        inner.entries.push(Arc::new(entry));
        self.prune(&mut inner);
        Ok(inner.newest)
    }

    /// Makes the config that is in `try` mode or in a network trial permanent. If `generation` is
    /// given, it must be the pending one.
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

    /// If the active generation is in a network trial, returns its number and the peers that must
    /// respond.
    pub fn unproven(&self) -> Option<(u64, Witnesses)> {
        force::unproven(&self.lock().entries, &(self.clock)())
    }

    /// Reverts a generation that failed its network trial. Returns the number of the generation
    /// that is then active, or 0 if there is none.
    pub fn take_back(&self, number: u64) -> Result<u64, LedgerError> {
        let mut inner = self.lock();
        self.watched(entry::mark(&self.directory, number, "reverted"))?;
        entry::change(&mut inner.entries, number, |e| e.reverted = true);
        let current = force::current(&inner.entries, &(self.clock)());
        Ok(current.map_or(0, |e| e.generation.number))
    }

    /// Returns the generation that is in `try` mode, and the milliseconds until it is rolled back
    /// automatically.
    pub fn pending_try(&self) -> Option<(u64, u64)> {
        let (inner, now) = (self.lock(), (self.clock)());
        let number = force::trying(&inner.entries, &now)?;
        let entry = inner
            .entries
            .iter()
            .find(|e| e.generation.number == number)?;
        Some((number, force::left(entry, &now)))
    }

    /// Marks expired `try` generations as reverted and returns their numbers. The mark is only
    /// informational: an expired generation is inactive even without it.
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

    /// Stores the config of an earlier generation again as the newest generation.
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

    /// Records a request to bootstrap a new cluster on this machine. Repeating the request returns
    /// the same operation ID.
    pub fn order_bootstrap(&self, by: &str) -> Result<String, LedgerError> {
        let _one_writer = self.lock();
        self.watched(orders::order(&self.directory, by, &(self.clock)()))
    }

    /// Returns the bootstrap operation, if one was requested.
    pub fn bootstrap_order(&self) -> Result<Option<BootstrapOrder>, LedgerError> {
        orders::read(&self.directory)
    }

    /// Whether a bootstrap was requested and has not finished.
    pub fn bootstrapping(&self) -> bool {
        orders::bootstrapping(&self.directory)
    }

    /// Records that the cluster exists, so that the bootstrap never runs again.
    pub fn finish_bootstrap(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(orders::finish(&self.directory))
    }

    /// Cancels an unfinished bootstrap. Call this only if etcd has no data on this machine.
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
            // Errors are ignored: a leftover file costs a few kilobytes, and its removal is retried
            // later.
            entry::remove(&self.directory, number);
            inner.entries.remove(0);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Formats an error's message followed by its I/O error.
fn describe(error: &LedgerError) -> String {
    WriteFailure::of(error).map_or_else(|| error.to_string(), |failure| failure.message)
}

/// Reads a JSON file of the ledger. Returns `None` if the file does not exist.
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

/// Reads a JSON file of the ledger, and fails unless it has the format version `supported`.
fn read_known<T: serde::de::DeserializeOwned>(
    directory: &Path,
    file: &str,
    known: u32,
    version: fn(&T) -> u32,
) -> Result<Option<T>, LedgerError> {
    let kept = read(directory, file)?;
    match kept.as_ref().map(version) {
        Some(other) if other != known => {
            let why = format!("the file has format version {other}, but this agent supports only version {known}");
            Err(io("understand", &directory.join(file))(
                std::io::Error::other(why),
            ))
        }
        _ => Ok(kept),
    }
}

/// Writes a JSON file of the ledger atomically.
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
