//! Adds up the size of a directory tree in steps. The walk follows no link and enters no mount, and
//! its memory depends only on the tree's depth.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, StatxAttributes, StatxFlags, statx};

use crate::diagnostics::no_follow;

/// Deeper directories are not entered, because each level keeps a directory open.
const MAX_DEPTH: usize = 64;

pub(super) struct TreeWalk {
    pub(super) root: PathBuf,
    /// The allocated space, which is less than the length of a sparse file.
    pub(super) bytes: u64,
    pub(super) files: u64,
    /// Whether a part of the tree could not be read.
    pub(super) has_gaps: bool,
    has_started: bool,
    open_directories: Vec<Dir>,
    /// The path of the innermost open directory.
    path: PathBuf,
}

impl TreeWalk {
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            root,
            bytes: 0,
            files: 0,
            has_gaps: false,
            has_started: false,
            open_directories: Vec::new(),
            path: PathBuf::new(),
        }
    }

    /// Visits up to `limit` entries, and returns their number. A lower number means that the walk is complete.
    pub(super) fn advance(&mut self, limit: u32, mount_points: &HashSet<&Path>) -> u32 {
        if !std::mem::replace(&mut self.has_started, true) {
            let visited = self.visit(self.root.clone().as_os_str());
            self.note_gap(visited);
        }
        let mut count = 0;
        while count < limit
            && let Some(directory) = self.open_directories.last_mut()
        {
            match directory.read() {
                Some(Ok(entry)) => {
                    let name = OsStr::from_bytes(entry.file_name().to_bytes());
                    // Even the lookup of a mount point can block if the mount's server is down.
                    if name != "."
                        && name != ".."
                        && !mount_points.contains(self.path.join(name).as_path())
                    {
                        let visited = self.visit(name);
                        self.note_gap(visited);
                        count += 1;
                    }
                }
                end => {
                    self.note_gap(end.transpose().map(drop).map_err(Into::into));
                    self.open_directories.pop();
                    self.path.pop();
                }
            }
        }
        count
    }

    fn visit(&mut self, name: &OsStr) -> io::Result<()> {
        let parent = self.open_directories.last().map_or(Ok(CWD), Dir::fd)?;
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
        let stat = statx(
            parent,
            name,
            flags,
            StatxFlags::TYPE | StatxFlags::NLINK | StatxFlags::BLOCKS,
        )?;
        // This catches a mount that is newer than the list of mount points.
        if !self.open_directories.is_empty()
            && stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        {
            return Ok(());
        }
        self.files += 1;
        let bytes = stat.stx_blocks.saturating_mul(512);
        if FileType::from_raw_mode(stat.stx_mode.into()) != FileType::Directory {
            // Each hard link counts for its share, so the walk need not remember the files.
            self.bytes += bytes / u64::from(stat.stx_nlink.max(1));
            return Ok(());
        }
        self.bytes += bytes;
        if self.open_directories.len() == MAX_DEPTH {
            return Err(io::Error::other("the directory is nested too deeply"));
        }
        let directory = Dir::new(no_follow::open_child_directory(parent, name)?)?;
        self.open_directories.push(directory);
        self.path.push(name);
        Ok(())
    }

    /// A file that was deleted during the walk is not a gap.
    fn note_gap(&mut self, result: io::Result<()>) {
        self.has_gaps |= result.is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
    }
}
