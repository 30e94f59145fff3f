//! Finds the partition of a data volume, or the disk on which to create the volume.

use machine_config::{DataVolume, DiskSelector, is_system_partition};

use super::selector::{
    DiskSelectionError, find_single_disk, matches_selector, refusal_with_disk_list,
};
use super::{Disk, DiskContents, DiskPartition};

/// The location of a data volume: an existing partition, or the disk on which to create the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeLocation<'a> {
    /// The volume exists on this partition, which has the volume's name.
    Existing(&'a DiskPartition),
    /// The volume does not exist yet, and is to be created on this disk.
    ToCreate(&'a Disk),
}

impl VolumeLocation<'_> {
    /// Refuses to create `wanted` on a disk that holds another of the `configured` volumes.
    pub fn sparing_other_volumes(
        self,
        disks: &[Disk],
        wanted: &DataVolume,
        configured: &[DataVolume],
    ) -> Result<Self, DiskSelectionError> {
        let Self::ToCreate(disk) = self else {
            return Ok(self);
        };
        let mut others = configured.iter().filter(|other| other.name != wanted.name);
        let is_on_disk =
            |other: &&DataVolume| disk.partitions.iter().any(|part| part.name == other.name);
        match others.find(is_on_disk) {
            None => Ok(self),
            Some(other) => Err(refusal_with_disk_list(
                disks,
                &format!(
                    "cannot create the data volume on disk {}: the disk holds the volume {}",
                    disk.path, other.name
                ),
                "each volume needs its own disk: select another disk",
            )),
        }
    }
}

/// Returns the disks that match a volume's selector. System disks do not count, so that a size or a
/// model may also fit them.
pub fn volume_candidates<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> impl Iterator<Item = &'a Disk> {
    let fits = |disk: &&Disk| !disk.contents.is_installation() && matches_selector(selector, disk);
    disks.iter().filter(fits)
}

/// Returns the only disk that a volume selects. If several match, such as a new spare disk, returns
/// the disk that already has the volume.
pub(crate) fn find_volume_disk<'a>(
    disks: &'a [Disk],
    volume: &DataVolume,
) -> Result<&'a Disk, DiskSelectionError> {
    let mut candidates: Vec<_> = volume_candidates(disks, &volume.disk).collect();
    if candidates.len() > 1 {
        candidates
            .retain(|disk| matches!(&disk.partitions[..], [only] if only.name == volume.name));
    }
    match candidates[..] {
        [disk] => Ok(disk),
        // The error lists the matches. If only a system disk matches, the caller explains why it is refused.
        _ => find_single_disk(disks, &volume.disk),
    }
}

/// Finds the partition of a data volume, or the disk on which to create it. `wanted.disk.path` must
/// be the device itself, not a symlink.
pub fn locate_volume<'a>(
    disks: &'a [Disk],
    wanted: &DataVolume,
) -> Result<VolumeLocation<'a>, DiskSelectionError> {
    let disk = find_volume_disk(disks, wanted)?;
    // A volume's disk has exactly one partition. On a disk with more, a system partition's name
    // belongs to an OS installation and not to a volume.
    let is_system = |partition: &DiskPartition| {
        disk.partitions.len() > 1 && is_system_partition(&partition.name)
    };
    let is_volume = |partition: &&DiskPartition| {
        partition.name == wanted.name && partition.formatted && !is_system(partition)
    };
    if let Some(partition) = disk.partitions.iter().find(is_volume) {
        return Ok(VolumeLocation::Existing(partition));
    }
    let may_erase =
        wanted.erase && wanted.disk.has_serial_or_wwn() && !disk.contents.is_installation();
    let why = match disk.unusable {
        Some(why) => why.to_owned(),
        None if disk.contents.is_empty_or_unfinished_install() || may_erase => {
            return Ok(VolumeLocation::ToCreate(disk));
        }
        None => format!("the disk is not empty: {}", disk.contents),
    };
    let next = match disk.contents {
        DiskContents::Installation | DiskContents::DamagedInstallation => {
            "this disk holds a machined installation: choose another disk for the volume, or first wipe this disk on another system"
        }
        _ => {
            "to erase all data on the disk, set erase: true and select the disk by its serial or wwn"
        }
    };
    Err(refusal_with_disk_list(
        disks,
        &format!("cannot create the data volume on disk {}: {why}", disk.path),
        next,
    ))
}

/// The GPT name of an encrypted volume's partition until the volume has been created completely.
pub const UNFINISHED_VOLUME_NAME: &str = "machined:unfinished";

/// Like [`locate_volume`], for an encrypted volume. A partition with the volume's name is never
/// recreated, because its header may be damaged and repairable.
pub fn locate_encrypted_volume<'a>(
    disks: &'a [Disk],
    wanted: &DataVolume,
) -> Result<VolumeLocation<'a>, DiskSelectionError> {
    let disk = find_volume_disk(disks, wanted)?;
    match disk.partitions.as_slice() {
        [only] if only.name == wanted.name => Ok(VolumeLocation::Existing(only)),
        [only] if only.name == UNFINISHED_VOLUME_NAME && disk.unusable.is_none() => {
            Ok(VolumeLocation::ToCreate(disk))
        }
        _ => locate_volume(disks, wanted),
    }
}
