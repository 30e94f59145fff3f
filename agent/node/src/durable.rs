//! File operations that are atomic and survive a power cut.
//!
//! The agent's disk writes go through this module as individual steps, so that tests can simulate a
//! crash or a power cut between any two steps.

#[cfg(test)]
pub(crate) mod steps;

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

macro_rules! step {
    ($step:ident($($part:expr),+)) => {
        #[cfg(test)]
        steps::before_step(steps::Step::$step($($part.into()),+))?;
    };
}

/// Replaces a file atomically: writes a temporary file in the same directory, fsyncs it, renames it
/// and fsyncs the directory. The temporary file has `mode` before any data is written.
pub fn write_atomically(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let temporary = temporary_path(path)?;
    let written = write_new(&temporary, bytes, mode).and_then(|()| {
        rename_without_sync(&temporary, path)?;
        sync(directory)
    });
    if written.is_err() {
        let _ = remove_without_sync(&temporary);
    }
    written
}

/// Fsyncs a file or directory. Syncing a directory makes the renames and removals in it survive a
/// power cut.
pub fn sync(directory: &Path) -> io::Result<()> {
    step!(Sync(directory));
    File::open(directory)?.sync_all()
}

/// Fsyncs a directory and everything below it.
pub fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?
        } else {
            sync(&entry.path())?
        }
    }
    sync(directory)
}

/// Renames a file or directory. The rename is durable only after both parent directories are
/// synced.
pub fn rename_without_sync(from: &Path, to: &Path) -> io::Result<()> {
    step!(Rename(from, to));
    std::fs::rename(from, to)
}

/// Removes a file. The removal is durable only after the parent directory is synced.
pub fn remove_without_sync(path: &Path) -> io::Result<()> {
    step!(Remove(path));
    std::fs::remove_file(path)
}

/// Removes a directory and its contents. The removal is durable only after the parent directory is
/// synced.
pub fn remove_tree_without_sync(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree_without_sync(&entry.path())?
        } else {
            remove_without_sync(&entry.path())?
        }
    }
    step!(Remove(directory));
    std::fs::remove_dir(directory)
}

/// Creates a directory with exactly `mode`, and syncs its parent.
pub fn make_directory(directory: &Path, mode: u32) -> io::Result<()> {
    create_and_sync_directory(directory, mode)?;
    // The umask may have cleared some permission bits.
    std::fs::set_permissions(directory, Permissions::from_mode(mode))
}

/// Creates a directory and any missing parents, and syncs each new entry. Without that, a power cut
/// could lose a synced file together with its directory.
pub fn make_directories(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    make_directories(directory.parent().ok_or(ErrorKind::InvalidInput)?)?;
    match create_and_sync_directory(directory, 0o755) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn create_and_sync_directory(directory: &Path, mode: u32) -> io::Result<()> {
    let parent = directory.parent().ok_or(ErrorKind::InvalidInput)?;
    step!(CreateDirectory(directory, mode));
    DirBuilder::new().mode(mode).create(directory)?;
    sync(parent)
}

/// Creates or replaces a symbolic link atomically.
pub fn replace_symlink(path: &Path, target: &Path) -> io::Result<()> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let temporary = temporary_path(path)?;
    let _ = remove_without_sync(&temporary);
    step!(Link(temporary.as_path(), target));
    std::os::unix::fs::symlink(target, &temporary)?;
    rename_without_sync(&temporary, path)?;
    sync(directory)
}

// The name is fixed so that the next attempt overwrites a file left by a crash and such files never
// accumulate. This is safe because there is only one writer.
fn temporary_path(path: &Path) -> io::Result<PathBuf> {
    let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;
    let mut temporary = std::ffi::OsString::from(".");
    temporary.push(name);
    temporary.push(".new");
    Ok(path.with_file_name(temporary))
}

fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let _ = remove_without_sync(path);
    step!(Create(path, mode));
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    // The umask may have cleared permission bits. It never adds any, so the file was never more
    // accessible than `mode` allows.
    file.set_permissions(Permissions::from_mode(mode))?;
    step!(Write(path, bytes));
    file.write_all(bytes)?;
    step!(Sync(path));
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_atomically_sets_the_requested_file_mode_regardless_of_umask() {
        let before = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write_atomically(&path, b"text", 0o644).unwrap();
        nix::sys::stat::umask(before);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o644);
        assert_eq!(std::fs::read(&path).unwrap(), b"text");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
