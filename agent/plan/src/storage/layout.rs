//! Describes how a machine stores its two system volumes, `etcd` and `state`.
//!
//! Each volume is a stack of layers: a partition on each system disk, an optional RAID1 array,
//! optional LUKS2 encryption, and an ext4 file system. The layout is chosen when the volumes are
//! created. A mirror lasts until the machine is installed again, and encryption until a reset.

use serde::{Deserialize, Serialize};

use crate::storage::disks::{Disk, DiskPartition};

/// The GPT name of the state partition while a wipe is pending.
pub const PENDING_WIPE_NAME: &str = "state-reset";

/// The copy of the wipe request on the EFI system partition. It has no effect unless the state
/// partition has been renamed.
pub const WIPE_REQUEST_FILE: &str = "reset.json";

/// The GPT name of the EFI system partition.
pub const ESP_NAME: &str = "esp";

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

// The sizes that `image/tree/usr/lib/repart.d` gives the volumes on a single disk.
/// The smallest etcd volume on a system disk.
pub const MIN_ETCD_BYTES: u64 = 3 * GIB;
const MAX_ETCD_BYTES: u64 = 16 * GIB;
const MIN_STATE_BYTES: u64 = 2 * GIB;
const STATE_BYTES_PER_ETCD_BYTE: u64 = 10;

/// The layers between the system volumes' partitions and their file systems.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskLayout {
    /// Whether each volume is an md RAID1 array of one partition on each of two disks.
    pub mirrored: bool,
    /// Whether any volume is encrypted with LUKS2.
    pub encrypted: bool,
    /// Whether an encrypted volume needs a Tang server as well as the TPM.
    pub tang: bool,
}

impl DiskLayout {
    /// Each volume is a plain partition of the only system disk. Every release supports this layout.
    pub const SINGLE: Self = Self {
        mirrored: false,
        encrypted: false,
        tang: false,
    };

    /// Each volume is an unencrypted RAID1 array.
    pub const RAID1: Self = Self {
        mirrored: true,
        encrypted: false,
        tang: false,
    };

    /// Returns the layers that a release must list in its manifest to boot from this layout.
    pub fn required_layers(self) -> impl Iterator<Item = &'static str> {
        let layers = [
            (self.mirrored, "raid1"),
            (self.encrypted, "luks2"),
            (self.tang, "luks2-tang"),
        ];
        layers
            .into_iter()
            .filter_map(|(is_used, name)| is_used.then_some(name))
    }
}

/// A writable file system on the system disks: etcd (`/var/lib/etcd`) or state (`/var`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SystemVolume {
    Etcd,
    State,
}

impl SystemVolume {
    /// Both volumes, in the order of their partitions.
    pub const ALL: [Self; 2] = [Self::Etcd, Self::State];

    /// Returns the name of the volume's partition, array and file system.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::State => "state",
        }
    }

    /// Whether a partition with this GPT name holds the volume.
    pub fn is_partition_name(self, name: &str) -> bool {
        name == self.name() || (self == Self::State && name == PENDING_WIPE_NAME)
    }

    /// Returns the volume's partition on a disk.
    pub fn partition_on(self, disk: &Disk) -> Option<&DiskPartition> {
        let mut partitions = disk.partitions.iter();
        partitions.find(|part| self.is_partition_name(&part.name))
    }
}

/// The position of a partition on its disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionExtent {
    pub start: u64,
    pub size: u64,
}

/// Returns the size of the etcd volume, if both system volumes share `free_bytes`.
#[must_use]
pub fn etcd_bytes(free_bytes: u64) -> u64 {
    let share = free_bytes / (STATE_BYTES_PER_ETCD_BYTE + 1) / MIB * MIB;
    share.clamp(MIN_ETCD_BYTES, MAX_ETCD_BYTES)
}

/// Returns the space that both system volumes need for an etcd volume of at least `bytes`, or `None`
/// if no etcd volume is that large.
#[must_use]
pub fn free_bytes_for_etcd(bytes: u64) -> Option<u64> {
    (bytes <= MAX_ETCD_BYTES)
        .then(|| bytes.max(MIN_ETCD_BYTES).next_multiple_of(MIB) * (STATE_BYTES_PER_ETCD_BYTE + 1))
}

/// Places the volumes of a mirror, in the order of [`SystemVolume::ALL`], between the end of the OS
/// slots and the end of the smaller disk. Returns `None` if they do not fit.
///
/// The last 1 % of the disk stays unused, because a replacement of the same nominal size may be
/// slightly smaller.
pub fn mirrored_etcd_and_state_extents(
    slots_end: u64,
    disk_bytes: u64,
) -> Option<[PartitionExtent; 2]> {
    let start = slots_end.next_multiple_of(MIB);
    let free = (disk_bytes - disk_bytes / 100).checked_sub(start)? / MIB * MIB;
    let etcd = etcd_bytes(free);
    let state = free.checked_sub(etcd)?;
    (state >= MIN_STATE_BYTES).then_some([
        PartitionExtent { start, size: etcd },
        PartitionExtent {
            start: start + etcd,
            size: state,
        },
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disks::MIN_INSTALL_DISK_BYTES;

    /// The end of the second OS slot in `image/disk.sh`.
    const SLOTS_END: u64 = (1 + 1024 + 2 * (2048 + 20)) * MIB;

    #[test]
    fn mirrored_volumes_fit_every_allowed_disk_and_leave_one_percent_unused() {
        for (disk, etcd_gib) in [
            (MIN_INSTALL_DISK_BYTES, 3),
            (120_034_123_776, 9),
            (3_840_755_982_336, 16),
        ] {
            let [etcd, state] = mirrored_etcd_and_state_extents(SLOTS_END, disk).unwrap();
            assert_eq!((etcd.start, etcd.size / GIB), (SLOTS_END, etcd_gib));
            assert_eq!(state.start, etcd.start + etcd.size);
            let unused = disk - (state.start + state.size);
            assert!((disk / 100..disk / 100 + MIB).contains(&unused), "{disk}");
        }
        for disk in [0, SLOTS_END, 10_000_000_000] {
            assert_eq!(mirrored_etcd_and_state_extents(SLOTS_END, disk), None);
        }
    }

    #[test]
    fn mirrored_volumes_have_the_size_limits_of_a_single_disk() {
        let etcd = include_str!("../../../../image/tree/usr/lib/repart.d/50-etcd.conf");
        let state = include_str!("../../../../image/tree/usr/lib/repart.d/60-state.conf");
        for (definition, line) in [
            (etcd, format!("SizeMinBytes={}G", MIN_ETCD_BYTES / GIB)),
            (etcd, format!("SizeMaxBytes={}G", MAX_ETCD_BYTES / GIB)),
            (etcd, "Weight=100".to_owned()),
            (state, format!("SizeMinBytes={}G", MIN_STATE_BYTES / GIB)),
            (state, format!("Weight={}", 100 * STATE_BYTES_PER_ETCD_BYTE)),
        ] {
            assert!(definition.lines().any(|own| own == line), "{line}");
        }
    }
}
