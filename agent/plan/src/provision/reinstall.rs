//! Decides whether an installer image reinstalls the OS on a disk that already has a machine's
//! state. A reinstall keeps that state.

use crate::formats::os_version::OsVersion;
use crate::storage::disks::{Disk, DiskContents};
use crate::storage::layout::SystemVolume;
use crate::storage::mirror::MirrorId;

/// One step of reinstalling the OS on a disk while keeping the machine's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReinstallStep {
    /// Erases the first block of the boot partition. Until the block is restored, the firmware
    /// boots the installer image instead.
    DisableBoot,
    /// Writes one OS slot and the rest of the boot partition.
    CopyImage,
    /// Sets the partition name of the written slot and clears the name of the other slot.
    NameSlots,
    /// Writes the first block of the boot partition, which makes the disk bootable again.
    EnableBoot,
}

/// The steps of a reinstall, in order. An interrupted reinstall starts again from the first step.
pub const REINSTALL_STEPS: [ReinstallStep; 4] = [
    ReinstallStep::DisableBoot,
    ReinstallStep::CopyImage,
    ReinstallStep::NameSlots,
    ReinstallStep::EnableBoot,
];

impl ReinstallStep {
    /// Returns the progress text that the console shows during this step.
    pub const fn progress_text(self) -> &'static str {
        match self {
            Self::DisableBoot => "do not remove the installer image",
            Self::CopyImage => "copying",
            Self::NameSlots => "naming partitions",
            Self::EnableBoot => "writing the boot loader",
        }
    }
}

/// What a disk's state partition records about its two slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordedOsVersions {
    /// The OS version that was running when the last trial boot ended.
    pub kept: Option<OsVersion>,
    /// The OS version that was last written to a slot, unless its trial boot is in progress.
    pub staged: Option<OsVersion>,
    /// The lowest OS version that the machine accepts.
    pub minimum_version: OsVersion,
}

/// Returns the disks of the installed machine: one disk, the disks of a mirror, or none if no
/// machine is installed. Fails if the disks belong to several machines.
pub fn find_installed_disks(disks: &[Disk]) -> Result<Vec<&Disk>, ReinstallError> {
    let mut installed = disks.iter().filter(|disk| disk.contents.is_installation());
    let Some(first) = installed.next() else {
        return Ok(Vec::new());
    };
    let together = disks_of_installation(disks, first);
    match installed.find(|disk| !together.contains(disk)) {
        Some(other) => Err(ReinstallError::SeveralInstallations {
            first: first.path.clone(),
            second: other.path.clone(),
        }),
        None => Ok(together),
    }
}

/// Returns `installed`, followed by the other disks of its mirror if it is part of one.
pub fn disks_of_installation<'a>(disks: &'a [Disk], installed: &'a Disk) -> Vec<&'a Disk> {
    let Some(mirror) = MirrorId::from_disk(installed) else {
        return vec![installed];
    };
    let others = disks.iter().filter(|disk| mirror.owns(disk));
    // A copy of a single system disk has the same partition UUIDs, but is not a RAID member.
    let is_mirror = others.clone().any(state_partition_is_raid_member);
    let others = others.filter(|disk| is_mirror && *disk != installed);
    [installed].into_iter().chain(others).collect()
}

/// Whether the disk's state partition is a member of a RAID array.
pub fn state_partition_is_raid_member(disk: &Disk) -> bool {
    SystemVolume::State
        .partition_on(disk)
        .is_some_and(|part| part.raid_member)
}

/// Whether an installer image of version `image_version` should reinstall the OS on this disk.
/// Without `downgrade`, an image that was left in a machine never installs an earlier version.
pub fn should_reinstall(
    disk: &Disk,
    history: RecordedOsVersions,
    image_version: OsVersion,
    downgrade: bool,
) -> Result<bool, ReinstallError> {
    let (path, boots) = (&disk.path, disk.contents == DiskContents::Installation);
    match current_version(disk, history) {
        Some(installed_version) if installed_version == image_version => Ok(!boots),
        Some(installed_version) if installed_version > image_version && !downgrade && boots => {
            Ok(false)
        }
        Some(installed_version) if installed_version > image_version && !downgrade => {
            Err(ReinstallError::OlderImage {
                path: path.clone(),
                installed_version,
                image_version,
            })
        }
        _ if image_version < history.minimum_version => Err(ReinstallError::BelowMinimumVersion {
            path: path.clone(),
            image_version,
            minimum: history.minimum_version,
        }),
        _ => Ok(true),
    }
}

/// Returns the OS version that the disk boots, ignoring a version that was only staged or that
/// failed.
fn current_version(disk: &Disk, history: RecordedOsVersions) -> Option<OsVersion> {
    // Slots from before versioned releases are named after a digest, and are skipped.
    let names = disk.partitions.iter().map(|part| &part.name);
    let slots = names.filter_map(|name| name.strip_prefix("usr-")?.parse::<OsVersion>().ok());
    let rank = |slot: &OsVersion| {
        let slot = Some(*slot);
        (slot == history.kept, slot != history.staged, slot)
    };
    slots.max_by_key(rank)
}

/// The reason why the installer refuses to reinstall a machine.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReinstallError {
    #[error(
        "cannot choose a disk because disks {first} and {second} both contain an installed machine: detach one of them"
    )]
    SeveralInstallations { first: String, second: String },
    #[error(
        "{path} has version {installed_version}, but this installer image has the older version {image_version}: \
             use an image of {installed_version} or later, or create the image with --downgrade"
    )]
    OlderImage {
        path: String,
        installed_version: OsVersion,
        image_version: OsVersion,
    },
    #[error(
        "cannot install version {image_version} on {path}: the minimum allowed version is {minimum}"
    )]
    BelowMinimumVersion {
        path: String,
        image_version: OsVersion,
        minimum: OsVersion,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disks::DiskPartition;
    use crate::storage::disks::tests::disk;

    #[test]
    fn reinstalls_an_older_installation_or_a_damaged_one_not_newer_than_the_installer() {
        let installer = "1.2.0".parse().unwrap();
        for (holds, name, expected) in [
            (DiskContents::Installation, "usr-3fa9c2d1e0b7", Some(true)),
            (DiskContents::Installation, "usr-1.1.0", Some(true)),
            (DiskContents::Installation, "usr-1.2.0", Some(false)),
            (DiskContents::Installation, "usr-1.10.0", Some(false)),
            (DiskContents::DamagedInstallation, "usr-1.2.0", Some(true)),
            (DiskContents::DamagedInstallation, "usr-1.3.0", None),
            (DiskContents::UnfinishedInstall, "usr-1.1.0", Some(false)),
        ] {
            let mut disks = [disk("/dev/a", "1", 480, holds)];
            disks[0].partitions = vec![DiskPartition {
                path: String::new(),
                name: name.to_owned(),
                formatted: true,
                ..DiskPartition::default()
            }];
            assert_eq!(
                find_installed_disks(&disks)
                    .unwrap()
                    .first()
                    .map_or(Some(false), |disk| should_reinstall(
                        disk,
                        RecordedOsVersions::default(),
                        installer,
                        false
                    )
                    .ok()),
                expected,
                "{disks:?}"
            );
        }
        let two = [
            DiskContents::Installation,
            DiskContents::DamagedInstallation,
        ]
        .map(|holds| disk("/dev/a", "1", 480, holds));
        assert!(find_installed_disks(&two).is_err());
    }

    #[test]
    fn reinstall_ignores_unconfirmed_versions_and_downgrades_on_request_to_the_minimum() {
        let version = |minor: u8| format!("1.{minor}.0").parse::<OsVersion>().unwrap();
        // The disk has 1.1.0 and 1.2.0, and its minimum allowed version is 1.1.0.
        for (holds, kept, staged, installer, downgrade, expected) in [
            (
                DiskContents::DamagedInstallation,
                None,
                Some(2),
                1,
                false,
                Some(true),
            ),
            (
                DiskContents::DamagedInstallation,
                Some(1),
                Some(2),
                1,
                false,
                Some(true),
            ),
            (
                DiskContents::Installation,
                Some(1),
                Some(2),
                2,
                false,
                Some(true),
            ),
            (
                DiskContents::Installation,
                Some(1),
                Some(2),
                1,
                true,
                Some(false),
            ),
            (
                DiskContents::DamagedInstallation,
                None,
                None,
                1,
                false,
                None,
            ),
            (
                DiskContents::DamagedInstallation,
                Some(2),
                Some(2),
                1,
                false,
                None,
            ),
            (
                DiskContents::Installation,
                Some(2),
                Some(2),
                1,
                false,
                Some(false),
            ),
            (
                DiskContents::Installation,
                Some(2),
                Some(2),
                1,
                true,
                Some(true),
            ),
            (DiskContents::Installation, Some(2), Some(2), 0, true, None),
        ] {
            let mut disk = disk("/dev/a", "1", 480, holds);
            let slot = |name: &str| DiskPartition {
                path: String::new(),
                name: name.to_owned(),
                formatted: true,
                ..DiskPartition::default()
            };
            disk.partitions = ["usr-1.1.0", "usr-1.2.0"].map(slot).into();
            let history = RecordedOsVersions {
                kept: kept.map(version),
                staged: staged.map(version),
                minimum_version: version(1),
            };
            let found = should_reinstall(&disk, history, version(installer), downgrade);
            assert_eq!(
                found.ok(),
                expected,
                "{:?} {history:?} {installer}",
                disk.contents
            );
        }
    }
}
