//! Opens files without following a symbolic link in any component of their path.
//!
//! `openat2` would do this in one call, but systemd blocks that call in a unit with
//! `RestrictSUIDSGID=`, as the agent's unit has.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat};

const READ_FLAGS: OFlags = OFlags::NOFOLLOW
    .union(OFlags::CLOEXEC)
    .union(OFlags::NONBLOCK);

/// Opens the directory `name` in `parent`, unless `name` is a link.
pub(super) fn open_child_directory(parent: impl AsFd, name: &OsStr) -> io::Result<OwnedFd> {
    Ok(openat(
        parent,
        name,
        READ_FLAGS | OFlags::DIRECTORY,
        Mode::empty(),
    )?)
}

/// Opens the directory at the relative `path` beneath the trusted directory `root`.
pub(super) fn open_directory(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    let root = openat(
        CWD,
        root,
        OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    path.components()
        .try_fold(root, |parent, component| match component {
            Component::Normal(name) => open_child_directory(parent, name),
            _ => Err(io::Error::other("the path leaves its directory")),
        })
}

/// Opens the regular file at the relative `path` beneath the trusted directory `root`.
pub(super) fn open_regular_file(root: &Path, path: &Path) -> io::Result<File> {
    let not_regular = || io::Error::other("not a regular file");
    let (parent, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or_else(not_regular)?;
    let parent = open_directory(root, parent)?;
    // Opening a device can have effects, so the type is checked before as well as afterwards.
    let mode = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode;
    if FileType::from_raw_mode(mode) != FileType::RegularFile {
        return Err(not_regular());
    }
    let file = File::from(openat(
        parent,
        name,
        READ_FLAGS | OFlags::NOCTTY,
        Mode::empty(),
    )?);
    file.metadata()?
        .is_file()
        .then_some(file)
        .ok_or_else(not_regular)
}

/// Returns the sorted names in a directory.
pub(super) fn entry_names(directory: impl AsFd) -> io::Result<Vec<String>> {
    let entries = Dir::read_from(directory)?.map_while(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let names = names.filter(|name| name != "." && name != "..");
    // One entry more than the limit lets the caller notice the truncation.
    let mut names: Vec<_> = names.take(super::MAX_LIST_ENTRIES + 1).collect();
    names.sort();
    Ok(names)
}
