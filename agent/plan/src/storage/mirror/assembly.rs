//! Decides at boot which disks form each array of a mirror. An outdated disk is never a member.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::record::{MirrorRecord, RecordedDisk};
use super::superblock::{DiskWithSuperblocks, MdSuperblock};
use crate::storage::disks::Disk;
use crate::storage::layout::{PENDING_WIPE_NAME, SystemVolume};

/// The maximum number of reboots from an outdated disk into the current disk. Without a
/// limit, firmware that ignores `BootNext` would reboot forever.
pub const MAX_REBOOTS_TO_UP_TO_DATE_DISK: u8 = 3;

/// The disks from which to start each array: one, or two that are in sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaidAssemblyPlan {
    pub etcd: Vec<Disk>,
    pub state: Vec<Disk>,
    /// The partly rebuilt disks that also join the arrays. [`plan_assembly`] leaves this empty,
    /// because a reinstall must not use them.
    pub resumed: BTreeMap<SystemVolume, Disk>,
}

impl RaidAssemblyPlan {
    /// Returns the members of a volume's array.
    pub fn members(&self, volume: SystemVolume) -> &[Disk] {
        match volume {
            SystemVolume::Etcd => &self.etcd,
            SystemVolume::State => &self.state,
        }
    }

    /// Returns the disks whose rebuild can continue where the last boot left it. There are none if a
    /// wipe is pending, because the wipe erases incomplete members without going through md.
    pub fn resumable_rebuilds(
        &self,
        disks: &[DiskWithSuperblocks],
        record: &MirrorRecord,
    ) -> BTreeMap<SystemVolume, Disk> {
        if self
            .state
            .iter()
            .any(|disk| disk.partition(PENDING_WIPE_NAME).is_some())
        {
            return BTreeMap::new();
        }
        let resumable = |volume: SystemVolume| {
            let [source] = self.members(volume) else {
                return None;
            };
            let inspected = disks.iter().find(|one| one.disk == *source)?;
            let complete = inspected.superblock(&record.mirror, volume)?;
            let target = disks.iter().find(|one| {
                let partial = one.superblock(&record.mirror, volume);
                partial.is_some_and(|partial| complete.can_resume_rebuild_of(partial))
                    && one.disk.partition(PENDING_WIPE_NAME).is_none()
                    && os_slot_uuids(&one.disk).eq(os_slot_uuids(source))
            })?;
            Some((volume, target.disk.clone()))
        };
        SystemVolume::ALL
            .into_iter()
            .filter_map(resumable)
            .collect()
    }

    /// Returns the record to store before the arrays are started.
    pub fn updated_record(&self, record: &MirrorRecord) -> MirrorRecord {
        let only_etcd = self.etcd.iter().filter(|disk| !self.state.contains(disk));
        let members = self.state.iter().chain(only_etcd).map(|disk| {
            let volumes = SystemVolume::ALL.into_iter();
            let current = volumes.filter(|volume| self.members(*volume).contains(disk));
            RecordedDisk::new(disk, current.collect())
        });
        record.with_members(members.collect())
    }
}

fn os_slot_uuids(disk: &Disk) -> impl Iterator<Item = &str> {
    let slots = disk
        .partitions
        .iter()
        .filter(|part| part.name.starts_with("usr-"));
    slots.map(|part| part.uuid.as_str())
}

/// The reason why an array is not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaidAssemblyRefusal {
    #[error(
        "no attached disk has a complete copy of the {} volume: attach the mirror's other disk",
        .volume.name()
    )]
    NoCompleteCopy { volume: SystemVolume },
    #[error(
        "the attached system disk has outdated data: the current data is on disk {current}, which is not attached"
    )]
    CurrentDiskMissing { current: String },
    #[error(
        "cannot tell which system disk has the current data: the firmware's record names disk \
         {recorded}, but {newer} was written later; remove the disk whose data you do not want, \
         and boot again"
    )]
    ConflictingEvidence { recorded: String, newer: String },
}

impl RaidAssemblyRefusal {
    /// Whether an operator can override the refusal by accepting the loss of the newer data.
    pub const fn can_be_overridden(&self) -> bool {
        matches!(self, Self::CurrentDiskMissing { .. })
    }
}

/// Whether the boot can continue without waiting for more disks to appear.
pub fn has_all_expected_disks(disks: &[DiskWithSuperblocks], record: &MirrorRecord) -> bool {
    let disks = disks.iter().map(|inspected| &inspected.disk);
    let own: Vec<&Disk> = disks.filter(|disk| record.mirror.owns(disk)).collect();
    if record.disks.is_empty() {
        return own.len() > 1;
    }
    let mut expected = record.disks.iter().filter(|disk| !disk.current.is_empty());
    expected.all(|entry| own.iter().any(|disk| entry.matches_disk(disk)))
}

/// Chooses the members of both arrays. If two disks are equally recent, the first in `disks` is
/// preferred. `record` is empty if the firmware has lost it, and only the superblocks decide then.
pub fn plan_assembly(
    disks: &[DiskWithSuperblocks],
    record: &MirrorRecord,
) -> Result<RaidAssemblyPlan, RaidAssemblyRefusal> {
    let state = choose_members(disks, record, SystemVolume::State, &[])?;
    let etcd = choose_members(disks, record, SystemVolume::Etcd, &state)?;
    Ok(RaidAssemblyPlan {
        etcd,
        state,
        resumed: BTreeMap::new(),
    })
}

/// A disk with a complete copy of a volume.
type VolumeCopy<'a> = (&'a Disk, &'a MdSuperblock);

/// Chooses the members of one array. If both disks ran alone, a disk in `preferred` wins, so that
/// the two volumes come from the same history.
fn choose_members(
    disks: &[DiskWithSuperblocks],
    record: &MirrorRecord,
    volume: SystemVolume,
    preferred: &[Disk],
) -> Result<Vec<Disk>, RaidAssemblyRefusal> {
    let mut copies: Vec<VolumeCopy<'_>> = disks
        .iter()
        .filter_map(|one| Some((&one.disk, one.superblock(&record.mirror, volume)?)))
        .filter(|(_, superblock)| superblock.has_full_data_copy())
        .collect();
    let diverged = copies
        .iter()
        .all(|(_, superblock)| superblock.last_ran_degraded());
    copies.sort_by_key(|(disk, superblock)| {
        let is_preferred = diverged && preferred.contains(disk);
        Reverse((
            is_preferred,
            superblock.events,
            superblock.last_ran_degraded(),
        ))
    });
    let &(newest, _) = copies
        .first()
        .ok_or(RaidAssemblyRefusal::NoCompleteCopy { volume })?;
    let recorded: Vec<_> = record.up_to_date_disks(volume).collect();
    let is_trusted = |(disk, _): &&VolumeCopy<'_>| {
        recorded.is_empty() || recorded.iter().any(|entry| entry.matches_disk(disk))
    };
    let names = || {
        let names: Vec<_> = recorded.iter().map(ToString::to_string).collect();
        names.join(" and disk ")
    };
    let Some(&(source, superblock)) = copies.iter().find(is_trusted) else {
        return Err(RaidAssemblyRefusal::CurrentDiskMissing { current: names() });
    };
    let mut others = copies.iter();
    let partner = others.find(|(_, other)| superblock.is_in_sync_with(other));
    if source != newest && partner.is_none() && !superblock.last_ran_degraded() {
        return Err(RaidAssemblyRefusal::ConflictingEvidence {
            recorded: names(),
            newer: newest.path.clone(),
        });
    }
    let is_member = |disk: &&Disk| *disk == source || partner.is_some_and(|(own, _)| own == disk);
    let in_given_order = disks.iter().map(|inspected| &inspected.disk);
    Ok(in_given_order.filter(is_member).cloned().collect())
}

/// Returns the record to start from if the firmware has lost the real one. It lists the attached
/// disks of the mirror without calling any of them current.
pub fn record_from_attached_disks(
    disks: &[DiskWithSuperblocks],
    empty: &MirrorRecord,
) -> MirrorRecord {
    let disks = disks.iter().map(|inspected| &inspected.disk);
    let own = disks.filter(|disk| empty.mirror.owns(disk));
    MirrorRecord {
        mirror: empty.mirror.clone(),
        disks: own
            .map(|disk| RecordedDisk::new(disk, Default::default()))
            .collect(),
    }
}

/// Returns the record for an operator's decision to continue with `disk`. Other disks are
/// forgotten, so that their data is never overwritten automatically.
pub fn record_with_only_this_disk(disk: &Disk, record: &MirrorRecord) -> MirrorRecord {
    MirrorRecord {
        mirror: record.mirror.clone(),
        disks: vec![RecordedDisk::new(disk, SystemVolume::ALL.into())],
    }
}
