//! Records each disk operation of the `durable` functions for a test. The test can allow only a
//! number of steps; later steps never reach the disk, as if the process had been killed.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};

/// One disk operation. Operations that create a file or directory carry its mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    CreateDirectory(PathBuf, u32),
    Create(PathBuf, u32),
    Write(PathBuf, Vec<u8>),
    Link(PathBuf, PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Syncs a file or a directory.
    Sync(PathBuf),
}

struct Recorder {
    recorded: Vec<Step>,
    allowed: usize,
    /// If set, only the first step past the limit fails, as on a faulty disk.
    fail_once: bool,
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

fn set(allowed: usize, fail_once: bool) {
    let recorded = Vec::new();
    RECORDER.set(Some(Recorder {
        recorded,
        allowed,
        fail_once,
    }));
}

/// Stops recording and returns the recorded steps.
pub(crate) fn recorded() -> Vec<Step> {
    RECORDER.take().unwrap().recorded
}

/// Must be called before each step. Returns an error if the step must not be performed.
pub(super) fn before_step(step: Step) -> io::Result<()> {
    RECORDER.with_borrow_mut(|recorder| match recorder {
        None => Ok(()),
        Some(recorder) if recorder.recorded.len() < recorder.allowed => {
            recorder.recorded.push(step);
            Ok(())
        }
        Some(recorder) if recorder.fail_once => {
            recorder.allowed = usize::MAX;
            recorder.recorded.push(step);
            Err(io::Error::other("simulated disk error"))
        }
        Some(_) => Err(io::Error::other("simulated process kill")),
    })
}

/// Writes a file and creates its parent directories without syncing, as another program might.
pub(crate) fn write_without_sync(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap();
    if !folder.exists() {
        create_directory_without_sync(folder)?;
    }
    before_step(Step::Create(path.to_owned(), 0o644))?;
    std::fs::File::create(path)?;
    before_step(Step::Write(path.to_owned(), bytes.to_owned()))?;
    io::Write::write_all(&mut std::fs::File::create(path)?, bytes)
}

fn create_directory_without_sync(folder: &Path) -> io::Result<()> {
    let parent = folder.parent().unwrap();
    if !parent.exists() {
        create_directory_without_sync(parent)?;
    }
    before_step(Step::CreateDirectory(folder.to_owned(), 0o755))?;
    std::fs::create_dir(folder)
}
