//! Parses md's version 1.2 superblock, which each member of an array has near its start.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;

use super::MirrorId;
use crate::storage::disks::Disk;
use crate::storage::layout::SystemVolume;

/// The superblock's offset in its partition, and its maximum size.
pub const SUPERBLOCK_OFFSET: u64 = 4096;
pub const SUPERBLOCK_BYTES: usize = 4096;

const MAGIC: u32 = 0xa92b_4efc;

// The offsets of fields in `struct mdp_superblock_1`.
const FEATURES: usize = 8;
const ARRAY_UUID: usize = 16;
const DATA_OFFSET: usize = 128;
const DEVICE_NUMBER: usize = 160;
const EVENTS: usize = 200;
const CHECKSUM: usize = 216;
const ROLE_COUNT: usize = 220;
const ROLES: usize = 256;

/// The feature bit that is set while a member is being rebuilt.
const FEATURE_RECOVERY_OFFSET: u32 = 2;

/// The number of members in a mirror. Higher role numbers mark spare and failed devices.
const MIRROR_ROLES: u16 = 2;

/// Returns the offset in bytes at which an array's data starts on the member with this superblock.
/// The checksum is ignored, so that a wipe also finds the data behind a damaged superblock.
pub fn array_data_offset(superblock: &[u8]) -> Option<u64> {
    let sectors = superblock
        .get(DATA_OFFSET..DATA_OFFSET + 8)?
        .try_into()
        .ok()?;
    let offset = u64::from_le_bytes(sectors).checked_mul(512);
    offset.filter(|_| superblock.starts_with(&MAGIC.to_le_bytes()))
}

/// The state of an array as one member last recorded it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MdSuperblock {
    /// The array's UUID, as 32 hexadecimal digits.
    pub array_uuid: String,
    /// A counter that increases whenever the array's state changes.
    pub events: u64,
    /// The number by which the members refer to this device.
    pub device_number: u32,
    /// The role, 0 or 1, of each active device, by device number.
    pub active_roles: BTreeMap<u32, u16>,
    /// Whether this member has received only part of the array's data so far.
    pub rebuilding: bool,
}

impl MdSuperblock {
    /// Parses a superblock. Returns `None` if the bytes are not a superblock or are damaged.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
        if word(0)? != MAGIC {
            return None;
        }
        let end = ROLES.checked_add(usize::try_from(word(ROLE_COUNT)?).ok()?.checked_mul(2)?)?;
        let used = bytes.get(..end)?;
        if checksum(used) != word(CHECKSUM)? {
            return None;
        }
        let roles = used[ROLES..].chunks_exact(2);
        let roles = (0..).zip(roles.map(|role| u16::from_le_bytes([role[0], role[1]])));
        Some(Self {
            array_uuid: HEXLOWER.encode(&used[ARRAY_UUID..ARRAY_UUID + 16]),
            events: u64::from(word(EVENTS)?) | u64::from(word(EVENTS + 4)?) << 32,
            device_number: word(DEVICE_NUMBER)?,
            active_roles: roles.filter(|(_, role)| *role < MIRROR_ROLES).collect(),
            rebuilding: word(FEATURES)? & FEATURE_RECOVERY_OFFSET != 0,
        })
    }

    fn own_role(&self) -> Option<u16> {
        self.active_roles.get(&self.device_number).copied()
    }

    /// Whether the member has a complete copy of the data, which may be outdated.
    pub fn has_full_data_copy(&self) -> bool {
        self.own_role().is_some() && !self.rebuilding
    }

    /// Whether the member was last used without a second member, so that it may have writes that
    /// no other disk has.
    pub fn last_ran_degraded(&self) -> bool {
        self.has_full_data_copy() && self.active_roles.len() == 1
    }

    /// Whether `target` was being rebuilt from this member, and has missed no write since.
    pub fn can_resume_rebuild_of(&self, target: &Self) -> bool {
        target.rebuilding
            && target.own_role().is_some()
            && self.own_role() != target.own_role()
            && self.active_roles == target.active_roles
            && self.events == target.events
    }

    /// Whether both members were in the array when it was last used. A power cut between the two
    /// superblock writes leaves the event counters one apart.
    pub fn is_in_sync_with(&self, other: &Self) -> bool {
        self.has_full_data_copy()
            && other.has_full_data_copy()
            && self.own_role() != other.own_role()
            && self.active_roles == other.active_roles
            && self.events.abs_diff(other.events) <= 1
    }
}

/// Adds up the superblock's little-endian words except the checksum, as md does.
fn checksum(bytes: &[u8]) -> u32 {
    let words = bytes.chunks(4).enumerate();
    let words = words.filter(|(index, _)| *index != CHECKSUM / 4);
    let value = |word: &[u8]| {
        let bytes = word.iter().rev();
        bytes.fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let sum: u64 = words.map(|(_, word)| value(word)).sum();
    let folded = (sum & u64::from(u32::MAX)) + (sum >> 32);
    u32::try_from(folded & u64::from(u32::MAX)).unwrap_or_default()
}

/// A disk, with the superblocks that were found on its etcd and state partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskWithSuperblocks {
    pub disk: Disk,
    pub superblocks: BTreeMap<SystemVolume, MdSuperblock>,
}

impl DiskWithSuperblocks {
    /// Returns the disk's superblock for a volume, if it belongs to this mirror's array.
    pub fn superblock(&self, mirror: &MirrorId, volume: SystemVolume) -> Option<&MdSuperblock> {
        let found = self.superblocks.get(&volume)?;
        (mirror.owns(&self.disk) && found.array_uuid == mirror.uuid(volume).replace('-', ""))
            .then_some(found)
    }
}
