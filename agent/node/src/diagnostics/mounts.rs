//! Parses the kernel's mount table. Mount options and sources can contain credentials, so only
//! selected fields are kept.

use std::path::PathBuf;

use anyhow::Context;

/// The file systems on local disks. A request to any other kind may block for as long as a server is down.
const DISK_FILE_SYSTEMS: [&str; 8] = [
    "btrfs", "erofs", "ext2", "ext3", "ext4", "vfat", "xfs", "zfs",
];

/// The prefixes of the types of network and FUSE file systems.
const REMOTE_FILE_SYSTEMS: [&str; 8] = [
    "9p", "ceph", "cifs", "fuse", "lustre", "nfs", "smb", "virtiofs",
];

#[derive(Debug, Default)]
pub(super) struct Mount {
    /// The file system's major and minor number, which its bind mounts share.
    pub(super) device_number: String,
    pub(super) is_subdirectory: bool,
    pub(super) path: PathBuf,
    pub(super) file_system: String,
    /// The source of a file system on a disk. Empty for other mounts.
    pub(super) device: String,
    /// Whether the file system itself is read-only. The agent's sandbox makes most mounts read-only.
    pub(super) read_only: bool,
    /// The writable layer of an overlay.
    pub(super) upper_directory: Option<PathBuf>,
}

impl Mount {
    pub(super) fn is_on_disk(&self) -> bool {
        DISK_FILE_SYSTEMS.contains(&self.file_system.as_str())
    }

    pub(super) fn is_remote(&self) -> bool {
        let is_control_interface = matches!(self.file_system.as_str(), "fusectl" | "nfsd");
        !is_control_interface
            && REMOTE_FILE_SYSTEMS
                .iter()
                .any(|prefix| self.file_system.starts_with(prefix))
    }
}

pub(super) fn read_mounts() -> anyhow::Result<Vec<Mount>> {
    let table = std::fs::read("/proc/self/mountinfo").context("cannot read the mount table")?;
    Ok(parse_mounts(&String::from_utf8_lossy(&table)))
}

pub(super) fn parse_mounts(mountinfo: &str) -> Vec<Mount> {
    mountinfo.lines().filter_map(parse_mount).collect()
}

fn parse_mount(line: &str) -> Option<Mount> {
    let (mount, superblock) = line.split_once(" - ")?;
    let (mut mount, mut superblock) = (mount.split(' ').skip(2), superblock.split(' '));
    let (file_system, source, options) =
        (superblock.next()?, superblock.next()?, superblock.next()?);
    let upper_directory = options
        .split(',')
        .find_map(|option| option.strip_prefix("upperdir="));
    let mut parsed = Mount {
        device_number: mount.next()?.to_owned(),
        is_subdirectory: mount.next()? != "/",
        path: unescape(mount.next()?).into(),
        file_system: file_system.to_owned(),
        device: String::new(),
        read_only: options
            .split(',')
            .any(|option| option == "ro" || option == "emergency_ro"),
        upper_directory: upper_directory.map(|path| unescape(path).into()),
    };
    if parsed.is_on_disk() {
        parsed.device = unescape(source);
    }
    Some(parsed)
}

fn unescape(field: &str) -> String {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    escapes
        .iter()
        .fold(field.to_owned(), |text, (escape, plain)| {
            text.replace(escape, plain)
        })
}
