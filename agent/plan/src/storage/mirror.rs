//! Decisions for a machine whose system disk is mirrored with RAID1.
//!
//! - [`selection`] chooses the two disks at install time.
//! - [`assembly`] decides at boot which disks hold the current data, from each disk's md
//!   [`superblock`] and from the [`record`] that the firmware stores.
//! - [`rebuild`] decides which disk may replace a failed disk, and [`status`] describes the result.
//! - [`scrub`] schedules the monthly check of both disks, and keeps its findings.
//!
//! Invariant: a disk has the machine's current OS slots and boot entries if it is a member of the
//! `state` array. Any other disk may hold an old OS and old data.

pub mod assembly;
pub mod rebuild;
pub mod record;
pub mod scrub;
pub mod selection;
pub mod status;
pub mod superblock;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::storage::disks::Disk;
use crate::storage::layout::{ESP_NAME, SystemVolume};

/// Identifies a mirror by the UUIDs of its two arrays. On each disk, a volume's partition has the
/// UUID of its array, so a disk is recognised as soon as it has its partition table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorId {
    pub etcd: String,
    pub state: String,
}

impl MirrorId {
    /// Returns the ID that a disk's partition table implies, whether or not the disk is mirrored.
    pub fn from_disk(disk: &Disk) -> Option<Self> {
        let uuid = |volume: SystemVolume| {
            let uuid = &volume.partition_on(disk)?.uuid;
            (!uuid.is_empty()).then(|| uuid.clone())
        };
        Some(Self {
            etcd: uuid(SystemVolume::Etcd)?,
            state: uuid(SystemVolume::State)?,
        })
    }

    /// Whether the disk was partitioned for this mirror.
    pub fn owns(&self, disk: &Disk) -> bool {
        Self::from_disk(disk).as_ref() == Some(self)
    }

    /// Returns the UUID of a volume's array and partitions.
    pub fn uuid(&self, volume: SystemVolume) -> &str {
        match volume {
            SystemVolume::Etcd => &self.etcd,
            SystemVolume::State => &self.state,
        }
    }
}

/// Returns the UUID of a disk's EFI system partition, which differs between the disks of a mirror.
fn esp_uuid(disk: &Disk) -> &str {
    disk.partition(ESP_NAME).map_or("", |part| &part.uuid)
}
