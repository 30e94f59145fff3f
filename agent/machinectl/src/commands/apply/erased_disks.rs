//! Lists the disks that an install, a new data volume or a reset erases.
//!
//! Disk selectors are evaluated here, because a survey sends no config to a new machine.

use machine_cluster::survey::ErasedDisk;
use machine_config::{DataVolume, DiskSelector, MachineConfig};
use machine_plan::storage::disks::{
    Disk, DiskContents, DisplaySize, MIN_INSTALL_DISK_BYTES, any_disk_matches,
};
use machined_proto::v1;

/// Lists the system disks of an install. `disks` is empty if the machine's disks are unknown.
pub(super) fn by_install(config: &MachineConfig, disks: &[v1::Disk]) -> Vec<ErasedDisk> {
    let mut disks = disks.to_vec();
    disks.retain(|disk| disk.bytes >= MIN_INSTALL_DISK_BYTES);
    let mut erased = vec![select(
        "install",
        config.install_disk_selector(),
        true,
        &disks,
    )];
    erased.extend(
        config
            .mirror_disk_selector()
            .map(|mirror| select("mirror", mirror, true, &disks)),
    );
    erased
}

/// Lists the disks of the data volumes that `new` adds, moves, or newly allows to erase a disk.
pub(super) fn by_volumes(
    old: Option<&MachineConfig>,
    new: &MachineConfig,
    disks: &[v1::Disk],
) -> Vec<ErasedDisk> {
    let existing = old.map(MachineConfig::data_volumes).unwrap_or_default();
    let is_new = |volume: &&DataVolume| {
        !existing.iter().any(|old| {
            old.name == volume.name && old.disk == volume.disk && (old.erase || !volume.erase)
        })
    };
    let describe = |volume: &DataVolume| {
        let mut erased = select("volume", &volume.disk, volume.erase, disks);
        erased.contents += &format!("; an existing volume {} is kept", volume.name);
        erased
    };
    new.data_volumes()
        .iter()
        .filter(is_new)
        .map(describe)
        .collect()
}

/// Converts a running machine's disks. Only their mounts are known, so no disk counts as empty.
pub(super) fn from_host(host: &v1::GetHostDisksResponse) -> Vec<v1::Disk> {
    let convert = |disk: &v1::HostDisk| {
        let mount = host
            .mounts
            .iter()
            .find(|mount| is_on_disk(&mount.device, &disk.device));
        v1::Disk {
            device: disk.device.clone(),
            model: disk.model.clone(),
            serial: disk.serial.clone(),
            wwn: disk.wwn.clone(),
            bytes: disk.bytes,
            holds: match mount {
                Some(mount) => format!("{} mounted at {}", mount.file_system, mount.path),
                None => "unknown contents".to_owned(),
            },
            free: false,
        }
    };
    host.disks.iter().map(convert).collect()
}

/// Whether `device` is the disk or one of its partitions, such as `sda1` or `nvme0n1p1`.
fn is_on_disk(device: &str, disk: &str) -> bool {
    let separator = if disk.ends_with(|last: char| last.is_ascii_digit()) {
        "p"
    } else {
        ""
    };
    let number = device
        .strip_prefix(disk)
        .and_then(|rest| rest.strip_prefix(separator));
    device == disk || number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Describes a reset, given the data that its dry run reports as lost.
pub(super) fn by_reset(lost: &[String]) -> ErasedDisk {
    ErasedDisk {
        reason: "reset",
        disk: "the state and etcd partitions".to_owned(),
        contents: if lost.is_empty() {
            "unknown contents".to_owned()
        } else {
            lost.join("; ")
        },
        max_bytes: None,
    }
}

fn select(
    reason: &'static str,
    selector: &DiskSelector,
    may_erase: bool,
    disks: &[v1::Disk],
) -> ErasedDisk {
    let takes_data = may_erase && selector.has_serial_or_wwn();
    let candidates: Vec<_> = disks
        .iter()
        .filter(|disk| (disk.free || takes_data) && is_selected(selector, disk))
        .collect();
    let describe = |disk: &&v1::Disk| {
        format!(
            "{} ({}, serial {:?})",
            disk.device,
            DisplaySize(disk.bytes),
            disk.serial
        )
    };
    let disk = if !candidates.is_empty() {
        candidates
            .iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(" or ")
    } else if selector.is_empty() {
        "the disk that the installer chooses".to_owned()
    } else {
        format!("the disk that matches {selector}")
    };
    let contents = match candidates.as_slice() {
        [only] => only.holds.as_str(),
        _ if takes_data => "unknown contents",
        _ => "only if it is empty",
    };
    ErasedDisk {
        reason,
        disk,
        contents: contents.to_owned(),
        max_bytes: candidates.iter().map(|disk| disk.bytes).max(),
    }
}

fn is_selected(selector: &DiskSelector, disk: &v1::Disk) -> bool {
    let disk = Disk {
        path: disk.device.clone(),
        other_paths: Vec::new(),
        model: disk.model.clone(),
        serial: disk.serial.clone(),
        wwn: disk.wwn.clone(),
        bytes: disk.bytes,
        // Selectors ignore the remaining fields.
        sector_bytes: 0,
        usb: false,
        unusable: None,
        contents: DiskContents::Empty,
        partitions: Vec::new(),
    };
    any_disk_matches(&[disk], selector)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_with_data_is_listed_only_if_its_serial_selects_it() {
        let disks = [("sda", "ext4"), ("sdb", "empty")].map(|(name, holds)| v1::Disk {
            device: format!("/dev/{name}"),
            serial: name.to_owned(),
            holds: holds.to_owned(),
            free: holds == "empty",
            ..v1::Disk::default()
        });
        for (serial, may_erase, disk, contents) in [
            (None, true, "/dev/sdb", "empty"),
            (Some("sda"), true, "/dev/sda", "ext4"),
            (Some("sda"), false, "the disk that", "only if it is empty"),
            (Some("sdc"), true, "the disk that", "unknown contents"),
        ] {
            let selector = DiskSelector {
                serial: serial.map(str::to_owned),
                ..DiskSelector::default()
            };
            let erased = select("volume", &selector, may_erase, &disks);
            assert!(erased.disk.starts_with(disk), "{erased:?}");
            assert_eq!(erased.contents, contents);
        }
    }

    #[test]
    fn disk_of_a_running_machine_is_named_with_its_mount() {
        let host = v1::GetHostDisksResponse {
            disks: vec![v1::HostDisk {
                device: "/dev/sdb".to_owned(),
                serial: "S1".to_owned(),
                ..Default::default()
            }],
            mounts: vec![v1::HostMount {
                device: "/dev/sdb1".to_owned(),
                path: "/var/mnt/old".to_owned(),
                ..Default::default()
            }],
            warnings: Vec::new(),
        };
        let selector = DiskSelector {
            serial: Some("S1".to_owned()),
            ..DiskSelector::default()
        };
        let erased = select("volume", &selector, true, &from_host(&host));
        assert!(erased.disk.starts_with("/dev/sdb"), "{erased:?}");
        assert!(erased.contents.ends_with("/var/mnt/old"), "{erased:?}");
        assert!(!is_on_disk("/dev/nvme0n11", "/dev/nvme0n1"));
    }
}
