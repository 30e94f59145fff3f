//! Creates file systems in files, and mounts them through loop devices.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, move_mount,
};

use super::{programs, sys};

pub const LOOP_CONTROL: &str = "/dev/loop-control";

/// The timeout for the kernel to release a loop device's file after the unmount.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often to try for a loop device, which another process can take first.
const LOOP_ATTEMPTS: usize = 100;

/// A file system that this process has mounted from a file.
pub struct Volume {
    /// The mount, which is in no directory until [`Self::attach`].
    pub mount: OwnedFd,
    loop_device: u64,
}

impl Volume {
    /// Mounts the ext4 file system in the file `path`.
    pub fn ext4(path: &Path, attributes: MountAttrFlags) -> anyhow::Result<Self> {
        let attributes = attributes | MountAttrFlags::MOUNT_ATTR_NOATIME;
        // The file is sparse: unused inode tables already read as zeros, and `discard` frees space.
        let options = ["noinit_itable", "discard"];
        Self::mount(path, true, "ext4", &options, attributes)
    }

    /// Mounts the `/usr` in the file `path`.
    pub fn usr(path: &Path) -> anyhow::Result<Self> {
        let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOSUID;
        Self::mount(path, false, "erofs", &["ro"], attributes)
    }

    fn mount(
        path: &Path,
        writable: bool,
        file_system: &str,
        options: &[&str],
        attributes: MountAttrFlags,
    ) -> anyhow::Result<Self> {
        let mount = || {
            let (device, device_path) = attach_loop_device(&open_unused(path, writable)?)?;
            let context = fsopen(file_system, FsOpenFlags::FSOPEN_CLOEXEC)?;
            fsconfig_set_string(&context, "source", device_path)?;
            for option in options {
                fsconfig_set_flag(&context, *option)?;
            }
            fsconfig_create(&context)?;
            anyhow::Ok(Self {
                mount: fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?,
                loop_device: device.metadata()?.rdev(),
            })
        };
        mount().with_context(|| format!("cannot mount {} as {file_system}", path.display()))
    }

    /// Creates the directory `path`, and shows the file system there.
    pub fn attach(&self, path: &Path) -> anyhow::Result<()> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        std::fs::create_dir_all(path)
            .and_then(|()| Ok(move_mount(&self.mount, "", CWD, path, flags)?))
            .with_context(|| format!("cannot mount a volume at {}", path.display()))
    }

    /// Discards everything that has not been synced, and refuses further writes.
    pub fn cut_power(&self) -> anyhow::Result<()> {
        let root = self.open_root()?;
        ensure!(
            root.metadata()?.dev() == self.loop_device,
            "refusing to shut down a file system that is not on the machine's loop device"
        );
        sys::shut_down_ext4(root).context("cannot shut down a volume's file system")
    }

    /// Writes all changes to the volume's file.
    pub fn sync(&self) -> anyhow::Result<()> {
        rustix::fs::syncfs(self.open_root()?).context("cannot write a volume's changes to its file")
    }

    fn open_root(&self) -> anyhow::Result<File> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::openat(&self.mount, ".", flags, Mode::empty());
        Ok(root.context("cannot open a volume's root")?.into())
    }
}

/// Creates or replaces the sparse file `path`, with an empty ext4 file system that `owner` owns.
pub fn format(path: &Path, bytes: u64, owner: u32) -> anyhow::Result<()> {
    let create = || {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(path)?.set_len(bytes)?;
        let extended = format!("root_owner={owner}:{owner},lazy_itable_init=1,lazy_journal_init=1");
        let path = path.to_string_lossy();
        let arguments = ["-q", "-F", "-t", "ext4", "-E", &extended, "--", &path];
        programs::run("mke2fs", &arguments, "").map(drop)
    };
    create().with_context(|| format!("cannot create the volume {}", path.display()))
}

/// Opens a file that a machine may have replaced with a link or a FIFO.
pub fn open_regular(path: &Path, writable: bool) -> anyhow::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let mut options = OpenOptions::new();
    options.read(true).write(writable).custom_flags(flags);
    let file = options
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    ensure!(
        file.metadata()?.is_file(),
        "{} is not a regular file",
        path.display()
    );
    Ok(file)
}

/// Opens and locks a file. A loop device keeps the lock, so no file is ever mounted twice.
pub fn open_unused(path: &Path, writable: bool) -> anyhow::Result<File> {
    let (file, started) = (open_regular(path, writable)?, Instant::now());
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if started.elapsed() < RELEASE_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(TryLockError::WouldBlock) => bail!(
                "{} is still in use: end the processes that were started in the machine with nsenter",
                path.display()
            ),
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
    }
}

/// Returns an open loop device for `backing`, and the device's path.
fn attach_loop_device(backing: &File) -> anyhow::Result<(File, String)> {
    let control =
        File::open(LOOP_CONTROL).with_context(|| format!("cannot open {LOOP_CONTROL}"))?;
    for _ in 0..LOOP_ATTEMPTS {
        let number = sys::free_loop_number(&control).context("cannot get a loop device")?;
        let path = format!("/dev/loop{number}");
        let device = OpenOptions::new().read(true).write(true).open(&path);
        let device = device.with_context(|| format!("cannot open {path}"))?;
        match sys::configure_loop(&device, backing) {
            Ok(()) => return Ok((device, path)),
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error).with_context(|| format!("cannot set up {path}")),
        }
    }
    bail!("other processes took every free loop device")
}
