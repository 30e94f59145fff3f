//! Records each disk operation of the `durable` functions for a test. The test can allow only a
//! number of steps; later steps never reach the disk, as if the process had been killed.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};

/// One disk operation. Operations that create a file or directory carry its mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Make(PathBuf, u32),
    Create(PathBuf, u32),
    Write(PathBuf, Vec<u8>),
    Link(PathBuf, PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Syncs a file or a directory.
    Sync(PathBuf),
}

struct Recorder {
    taken: Vec<Step>,
    allowed: usize,
    /// If set, only the first step past the limit fails, as on a faulty disk.
    once: bool,
}

thread_local! {
    static RECORDER: RefCell<Option<Recorder>> = const { RefCell::new(None) };
}

/// Records this thread's steps, and fails all steps after the first `allowed`.
pub(crate) fn record(allowed: usize) {
    set(allowed, false);
}

/// Records this thread's steps, and fails only the step with this index.
pub(crate) fn fail(step: usize) {
    set(step, true);
}

fn set(allowed: usize, once: bool) {
    let taken = Vec::new();
    RECORDER.set(Some(Recorder {
        taken,
        allowed,
        once,
    }));
}

/// Stops recording and returns the recorded steps.
pub(crate) fn recorded() -> Vec<Step> {
    RECORDER.take().unwrap().taken
}

/// Must be called before each step. Returns an error if the step must not be performed.
pub(super) fn take(step: Step) -> io::Result<()> {
    RECORDER.with_borrow_mut(|recorder| match recorder {
        None => Ok(()),
        Some(recorder) if recorder.taken.len() < recorder.allowed => {
            recorder.taken.push(step);
            Ok(())
        }
        Some(recorder) if recorder.once => {
            recorder.allowed = usize::MAX;
            recorder.taken.push(step);
            Err(io::Error::other("simulated disk error"))
        }
        Some(_) => Err(io::Error::other("simulated process kill")),
    })
}

/// Writes a file and creates its parent directories without syncing, as another program might.
pub(crate) fn carelessly(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap();
    if !folder.exists() {
        careless_folder(folder)?;
    }
    take(Step::Create(path.to_owned(), 0o644))?;
    std::fs::File::create(path)?;
    take(Step::Write(path.to_owned(), bytes.to_owned()))?;
    io::Write::write_all(&mut std::fs::File::create(path)?, bytes)
}

fn careless_folder(folder: &Path) -> io::Result<()> {
    let above = folder.parent().unwrap();
    if !above.exists() {
        careless_folder(above)?;
    }
    take(Step::Make(folder.to_owned(), 0o755))?;
    std::fs::create_dir(folder)
}
