//! Blocks the mount point of missing storage, so that only the pods that use the storage wait.
//!
//! A guard is a FUSE mount without a server: every access at or below it fails with `ENOTCONN`. kubelet
//! and containerd then refuse the volume and retry, whereas they would accept a read-only directory.
//! A guard lasts until the next boot, so it does not affect a release that is rolled back to.

use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

pub(crate) fn is_blocked(path: impl AsRef<Path>) -> bool {
    std::fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotConnected)
}

/// Mounts a guard, unless the path is blocked already. The mount table shows `source`.
pub(crate) fn block(path: &Path, source: &str) -> io::Result<()> {
    if is_blocked(path) {
        return Ok(());
    }
    std::fs::create_dir_all(path)?;
    // Closing the device at the end of this function disconnects the mount.
    let device = std::fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/fuse")?;
    let options = CString::new(format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,allow_other",
        device.as_raw_fd()
    ))?;
    let flags = MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSUID;
    Ok(mount(source, path, c"fuse", flags, options.as_c_str())?)
}

/// Removes a guard. Never unmounts a working file system that has been mounted over the guard.
pub(crate) fn unblock(path: &Path) -> io::Result<()> {
    if is_blocked(path) {
        unmount(path, UnmountFlags::DETACH)?;
    }
    Ok(())
}
