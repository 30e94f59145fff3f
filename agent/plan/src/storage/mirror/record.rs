//! The record of which disks have a mirror's current data.
//!
//! md can tell that a disk is outdated only by comparing it with the other disk. The record is
//! therefore stored outside the disks, in an EFI variable.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{MirrorId, esp_uuid};
use crate::storage::disks::Disk;
use crate::storage::layout::SystemVolume;

/// A mirror has two disks. An outdated disk is remembered until another disk takes its place.
const MAX_RECORDED_DISKS: usize = 2;

/// The disks of a mirror, and the volumes for which each disk is current. Newer agents may add
/// fields, which older agents ignore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorRecord {
    pub mirror: MirrorId,
    pub disks: Vec<RecordedDisk>,
}

/// A disk in a [`MirrorRecord`], with the details by which an operator finds it when it is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedDisk {
    /// The UUID of the disk's EFI system partition.
    pub esp: String,
    pub model: String,
    pub serial: String,
    /// The volumes whose every write has reached this disk.
    pub current: BTreeSet<SystemVolume>,
}

impl RecordedDisk {
    /// Describes a disk that is current for these volumes.
    pub fn new(disk: &Disk, current: BTreeSet<SystemVolume>) -> Self {
        Self {
            esp: esp_uuid(disk).to_owned(),
            model: disk.model.clone(),
            serial: disk.serial.clone(),
            current,
        }
    }

    /// Whether this entry describes `disk`.
    pub fn matches_disk(&self, disk: &Disk) -> bool {
        self.esp == esp_uuid(disk)
    }
}

impl fmt::Display for RecordedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe_hardware(&self.model, &self.serial))
    }
}

/// Names a disk by its model and serial number, as far as they are known.
pub(super) fn describe_hardware(model: &str, serial: &str) -> String {
    match (model, serial) {
        ("", "") => "without a model or serial number".to_owned(),
        ("", serial) => format!("with serial {serial}"),
        (model, "") => model.to_owned(),
        (model, serial) => format!("{model} with serial {serial}"),
    }
}

impl MirrorRecord {
    /// Creates a record that knows no disk.
    pub const fn empty(mirror: MirrorId) -> Self {
        Self {
            mirror,
            disks: Vec::new(),
        }
    }

    /// Returns the record's entry for a disk.
    pub fn entry(&self, disk: &Disk) -> Option<&RecordedDisk> {
        self.disks.iter().find(|entry| entry.matches_disk(disk))
    }

    /// Returns the disks that are current for a volume.
    pub fn up_to_date_disks(&self, volume: SystemVolume) -> impl Iterator<Item = &RecordedDisk> {
        let disks = self.disks.iter();
        disks.filter(move |entry| entry.current.contains(&volume))
    }

    /// Returns the record for arrays with these members. Former members are kept as outdated disks
    /// if there is space. Nothing changes if a volume has no current disk, because the last disk to
    /// fail still has the newest data.
    #[must_use]
    pub fn with_members(&self, mut members: Vec<RecordedDisk>) -> Self {
        let has_current = |volume| members.iter().any(|disk| disk.current.contains(volume));
        if !SystemVolume::ALL.iter().all(has_current) {
            return self.clone();
        }
        for former in &self.disks {
            if members.len() < MAX_RECORDED_DISKS && members.iter().all(|m| m.esp != former.esp) {
                members.push(RecordedDisk {
                    current: BTreeSet::new(),
                    ..former.clone()
                });
            }
        }
        // A fixed order avoids needless writes to the firmware's flash memory.
        members.sort_by(|one, other| one.esp.cmp(&other.esp));
        Self {
            mirror: self.mirror.clone(),
            disks: members,
        }
    }
}
