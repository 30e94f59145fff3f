//! Test disks, superblocks and records for the mirror's decisions.

mod assembly;
mod rebuild;
mod scrub;
mod selection;
mod superblock;

use machine_config::DiskSelector;

use super::MirrorId;
use super::record::{MirrorRecord, RecordedDisk};
use super::superblock::{DiskWithSuperblocks, MdSuperblock};
use crate::storage::disks::{Disk, DiskContents, DiskPartition};
use crate::storage::layout::SystemVolume;

fn mirror_id() -> MirrorId {
    MirrorId {
        etcd: "e-1".to_owned(),
        state: "5-1".to_owned(),
    }
}

/// A 480 GB disk whose device is named after its serial number.
fn other_disk(serial: &str, contents: DiskContents) -> Disk {
    crate::storage::disks::tests::disk(&format!("/dev/{serial}"), serial, 480, contents)
}

fn installed_disk(serial: &str, id: &MirrorId) -> Disk {
    let partition = |(name, uuid): (&str, &str)| DiskPartition {
        path: format!("/dev/{serial}-{name}"),
        name: name.to_owned(),
        uuid: uuid.to_owned(),
        formatted: true,
        raid_member: name != "esp",
        seed: false,
    };
    let partitions = [("esp", serial), ("etcd", &id.etcd), ("state", &id.state)];
    Disk {
        partitions: partitions.map(partition).into(),
        ..other_disk(serial, DiskContents::Installation)
    }
}

fn own_disk(serial: &str) -> Disk {
    installed_disk(serial, &mirror_id())
}

/// A disk of the mirror that is device `number` in both arrays. It last saw the devices `active`.
fn member(serial: &str, number: u32, events: u64, active: &[u32]) -> DiskWithSuperblocks {
    let superblock = |volume| {
        let superblock = MdSuperblock {
            array_uuid: mirror_id().uuid(volume).replace('-', ""),
            events,
            device_number: number,
            active_roles: active
                .iter()
                .map(|number| (*number, u16::from(number % 2 == 1)))
                .collect(),
            rebuilding: false,
        };
        (volume, superblock)
    };
    DiskWithSuperblocks {
        disk: own_disk(serial),
        superblocks: SystemVolume::ALL.map(superblock).into(),
    }
}

fn record(current: &[&str], outdated: &[&str]) -> MirrorRecord {
    let current = current
        .iter()
        .map(|serial| RecordedDisk::new(&own_disk(serial), SystemVolume::ALL.into()));
    let outdated = outdated
        .iter()
        .map(|serial| RecordedDisk::new(&own_disk(serial), [].into()));
    let mut disks: Vec<_> = current.chain(outdated).collect();
    disks.sort_by(|one, other| one.esp.cmp(&other.esp));
    MirrorRecord {
        mirror: mirror_id(),
        disks,
    }
}

fn by_serial(serial: &str) -> DiskSelector {
    DiskSelector {
        serial: Some(serial.to_owned()),
        ..DiskSelector::default()
    }
}

fn by_model() -> DiskSelector {
    DiskSelector {
        model: Some("Acme*".to_owned()),
        ..DiskSelector::default()
    }
}
