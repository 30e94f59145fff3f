//! The capacity of a file system.

use serde::Serialize;

/// The size and free space of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct FileSystemSpace {
    /// The total size in bytes.
    pub bytes: u64,
    /// The free space in bytes.
    pub free_bytes: u64,
    /// The number of free inodes, or `None` if the file system has no inode limit.
    pub free_files: Option<u64>,
}
