//! The system calls for which neither nix nor rustix has a safe wrapper.
#![allow(unsafe_code, reason = "each use states why the call is sound")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc;
use nix::unistd::ForkResult;

const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;
const KEYCTL_JOIN_SESSION_KEYRING: libc::c_int = 1;

/// `struct loop_config` of `linux/loop.h`, with the fields that stay zero merged.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    before_flags: [u32; 14],
    flags: u32,
    after_flags: [u64; 30],
}

const _: () = assert!(size_of::<LoopConfig>() == 304);

/// Returns the number of an unused loop device. `control` is `/dev/loop-control`.
pub fn free_loop_number(control: &File) -> io::Result<i32> {
    // SAFETY: the request has no argument.
    let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) };
    Ok(Errno::result(number)?)
}

/// Attaches `backing` to a loop device until the device's last user closes it. The device is
/// read-only if `backing` is.
pub fn configure_loop(device: &File, backing: &File) -> io::Result<()> {
    let config = LoopConfig {
        fd: backing.as_raw_fd().cast_unsigned(),
        before_flags: [0; 14],
        flags: LO_FLAGS_AUTOCLEAR,
        after_flags: [0; 30],
    };
    // SAFETY: the kernel only reads `config`, which has the size that the request expects.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const config) };
    Ok(Errno::result(result).map(drop)?)
}

/// Stops the ext4 file system that contains `directory`, and drops everything that is not on its
/// device yet.
pub fn shut_down_ext4(directory: impl AsFd) -> io::Result<()> {
    let (fd, flags) = (directory.as_fd().as_raw_fd(), EXT4_GOING_FLAGS_NOLOGFLUSH);
    // SAFETY: the kernel only reads the 32 bits of `flags`.
    let result = unsafe { libc::syscall(libc::SYS_ioctl, fd, EXT4_IOC_SHUTDOWN, &raw const flags) };
    Ok(Errno::result(result).map(drop)?)
}

/// Makes the files of a detached mount appear with the same owners inside `user_namespace`.
pub fn map_mount_ids(mount: impl AsFd, user_namespace: &File) -> io::Result<()> {
    // `struct mount_attr`: the attributes to set and to clear, the propagation, and the namespace.
    let namespace = u64::from(user_namespace.as_raw_fd().cast_unsigned());
    let attributes = [MOUNT_ATTR_IDMAP, 0, 0, namespace];
    // SAFETY: the kernel only reads the empty path and `attributes`, whose size is passed.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    Ok(Errno::result(result).map(drop)?)
}

/// Replaces the session keyring, through which a process could read the keys of the host's root.
pub fn leave_session_keyring() -> io::Result<()> {
    let no_name = std::ptr::null::<libc::c_char>();
    // SAFETY: a null name asks for a new anonymous keyring.
    let result = unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, no_name) };
    match Errno::result(result) {
        Ok(_) | Err(Errno::ENOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Closes the file descriptors that the caller's shell has passed on. Must be called before the
/// process opens a file.
pub fn close_inherited_files() -> io::Result<()> {
    // SAFETY: no value in this process owns a file descriptor above 2 yet.
    let result = unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32) };
    Ok(Errno::result(result).map(drop)?)
}

/// Forks a process that has just entered a new user namespace.
pub fn fork_after_unshare() -> io::Result<ForkResult> {
    // SAFETY: the kernel lets only a process with a single thread enter a user namespace, so no other
    // thread can hold a lock that the child needs.
    Ok(unsafe { nix::unistd::fork() }?)
}
