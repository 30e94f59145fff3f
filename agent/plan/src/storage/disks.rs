//! Selects the disk to install on and the disks for data volumes, without accidentally overwriting
//! existing data.

mod install;
mod selector;
#[cfg(test)]
pub(crate) mod tests;
mod volumes;

use std::fmt;

pub use install::{MIN_INSTALL_DISK_BYTES, choose_install_disk};
pub(crate) use install::{UnknownDataPolicy, choose_system_disk};
pub use selector::{DiskSelectionError, any_disk_matches};
pub(crate) use selector::{matches_selector, refusal_with_disk_list};
pub(crate) use volumes::find_volume_disk;
pub use volumes::{
    UNFINISHED_VOLUME_NAME, VolumeLocation, locate_encrypted_volume, locate_volume,
    volume_candidates,
};

/// The reason why a disk with a mounted file system is unusable.
pub const DISK_IN_USE_REASON: &str = "the disk is in use";

/// Describes a disk that has no signature but is not blank.
pub const UNKNOWN_DATA: &str = "data in an unknown format";

/// A disk that was detected on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The disk's device path, such as `/dev/sda`.
    pub path: String,
    /// Additional device paths of the same disk, if it is attached through several paths
    /// (multipath).
    pub other_paths: Vec<String>,
    /// The disk's model, or an empty string if unknown.
    pub model: String,
    /// The disk's serial number, or an empty string if unknown.
    pub serial: String,
    /// The disk's World Wide Name, or an empty string if unknown.
    pub wwn: String,
    /// The disk's size in bytes.
    pub bytes: u64,
    /// The disk's logical sector size in bytes.
    pub sector_bytes: u64,
    /// Whether the disk is an external (USB) device.
    pub usb: bool,
    /// The reason why the disk cannot be used, if any.
    pub unusable: Option<&'static str>,
    /// What the disk currently contains.
    pub contents: DiskContents,
    pub partitions: Vec<DiskPartition>,
}

impl Disk {
    /// Returns the first partition with this name.
    pub fn partition(&self, name: &str) -> Option<&DiskPartition> {
        self.partitions.iter().find(|part| part.name == name)
    }

    /// Whether the partition with this device path is on the disk.
    pub fn has_partition_device(&self, path: &str) -> bool {
        self.partitions.iter().any(|part| part.path == path)
    }

    /// Whether `id` is the disk's serial number or WWN.
    pub fn has_serial_or_wwn(&self, id: &str) -> bool {
        [&self.serial, &self.wwn]
            .iter()
            .any(|own| !own.is_empty() && own.eq_ignore_ascii_case(id.trim()))
    }
}

/// A partition of a detected disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskPartition {
    /// The partition's device path.
    pub path: String,
    /// The partition's name in the partition table.
    pub name: String,
    /// The partition's UUID in lower case, or an empty string if it has none.
    pub uuid: String,
    /// Whether the partition contains a file system.
    pub formatted: bool,
    /// Whether the partition is a member of a software RAID array.
    pub raid_member: bool,
    /// Whether the partition holds a NoCloud seed.
    pub seed: bool,
}

/// What a disk contains. This determines whether the disk may be overwritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskContents {
    /// The disk has no recognizable contents.
    Empty,
    /// The disk contains an installation that did not finish.
    UnfinishedInstall,
    /// The disk contains a complete machined installation.
    Installation,
    /// The disk contains an installation that still has its state but cannot boot.
    DamagedInstallation,
    /// The disk contains other data that may still be needed. The string describes the data.
    Data(String),
}

impl DiskContents {
    /// Whether the disk contains a machined installation, intact or damaged.
    pub fn is_installation(&self) -> bool {
        matches!(self, Self::Installation | Self::DamagedInstallation)
    }

    fn is_unknown_data(&self) -> bool {
        matches!(self, Self::Data(description) if description == UNKNOWN_DATA)
    }

    pub(crate) fn is_empty_or_unfinished_install(&self) -> bool {
        matches!(self, Self::Empty | Self::UnfinishedInstall)
    }
}

impl fmt::Display for DiskContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("empty"),
            Self::UnfinishedInstall => f.write_str("an unfinished install"),
            Self::Installation => f.write_str("a machined installation"),
            Self::DamagedInstallation => {
                f.write_str("a machined installation whose boot partition is damaged")
            }
            Self::Data(what) => f.write_str(what),
        }
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        if !self.model.is_empty() {
            write!(f, " {}", self.model)?;
        }
        write!(f, ", {}", DisplaySize(self.bytes))?;
        if !self.serial.is_empty() {
            write!(f, ", serial {}", self.serial)?;
        }
        if !self.other_paths.is_empty() {
            write!(f, ", also attached as {}", self.other_paths.join(" and "))?;
        }
        match self.unusable {
            Some(why) => write!(f, ": {why}"),
            None => write!(f, ": {}", self.contents),
        }
    }
}

/// A size in bytes that is displayed in decimal GB or TB, as on a disk's label.
pub struct DisplaySize(pub u64);

impl fmt::Display for DisplaySize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = |unit: u64| self.0 / (unit / 10);
        let (tenths, unit) = match self.0 {
            ..1_000_000_000_000 => (tenths(1_000_000_000), "GB"),
            _ => (tenths(1_000_000_000_000), "TB"),
        };
        match tenths % 10 {
            0 => write!(f, "{} {unit}", tenths / 10),
            rest => write!(f, "{}.{rest} {unit}", tenths / 10),
        }
    }
}
