//! Decides whether an installer image reinstalls the OS on a disk that already has a machine's
//! state. A reinstall keeps that state.

use crate::disks::{Disk, Holds};
use crate::release::Version;

/// One step of reinstalling the OS on a disk while keeping the machine's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Erases the first block of the boot partition. Until the block is restored, the firmware
    /// boots the installer image instead.
    Disable,
    /// Writes one OS slot and the rest of the boot partition.
    Copy,
    /// Sets the partition name of the written slot and clears the name of the other slot.
    Name,
    /// Writes the first block of the boot partition, which makes the disk bootable again.
    Enable,
}

/// The steps of a reinstall, in order. An interrupted reinstall starts again from the first step.
pub const STEPS: [Step; 4] = [Step::Disable, Step::Copy, Step::Name, Step::Enable];

impl Step {
    /// Returns the progress text that the console shows during this step.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Disable => "do not remove the installer image",
            Self::Copy => "copying",
            Self::Name => "naming partitions",
            Self::Enable => "writing the boot loader",
        }
    }
}

/// What a disk's state partition records about its two slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotHistory {
    /// The OS version that was running when the last trial boot ended.
    pub kept: Option<Version>,
    /// The OS version that was last written to a slot, unless its trial boot is in progress.
    pub staged: Option<Version>,
    /// The lowest OS version that the machine accepts.
    pub floor: Version,
}

/// Returns the disk that contains an installed machine, if any. Fails if several disks do.
pub fn installed(disks: &[Disk]) -> Result<Option<&Disk>, String> {
    let mut machines = disks.iter().filter(|disk| disk.holds.is_machine());
    match (machines.next(), machines.next()) {
        (Some(disk), Some(other)) => Err(format!(
            "disks {} and {} both contain an installed machine: detach one of them",
            disk.path, other.path
        )),
        (disk, _) => Ok(disk),
    }
}

/// Whether an installer image of version `image_version` should reinstall the OS on this disk.
/// Without `downgrade`, an image that was left in a machine never installs an earlier version.
pub fn due(
    disk: &Disk,
    history: SlotHistory,
    medium: Version,
    downgrade: bool,
) -> Result<bool, String> {
    let (path, boots) = (&disk.path, disk.holds == Holds::Machine);
    match current_version(disk, history) {
        Some(has) if has == medium => Ok(!boots),
        Some(has) if has > medium && !downgrade && boots => Ok(false),
        Some(has) if has > medium && !downgrade => Err(format!(
            "{path} has version {has}, but this installer image has the older version {medium}: \
             use an image of {has} or later, or create the image with --downgrade"
        )),
        _ if medium < history.floor => Err(format!(
            "cannot install version {medium} on {path}: the minimum allowed version is {}",
            history.floor
        )),
        _ => Ok(true),
    }
}

/// Returns the OS version that the disk boots, ignoring a version that was only staged or that
/// failed.
fn current_version(disk: &Disk, history: SlotHistory) -> Option<Version> {
    // Slots from before versioned releases are named after a digest, and are skipped.
    let names = disk.parts.iter().map(|part| &part.name);
    let slots = names.filter_map(|name| name.strip_prefix("usr-")?.parse::<Version>().ok());
    let rank = |slot: &Version| {
        let slot = Some(*slot);
        (slot == history.kept, slot != history.staged, slot)
    };
    slots.max_by_key(rank)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disks::Part;
    use crate::disks::tests::disk;

    #[test]
    fn a_disk_is_renewed_once_and_never_to_an_earlier_version() {
        let medium = "1.2.0".parse().unwrap();
        for (holds, name, expected) in [
            (Holds::Machine, "usr-3fa9c2d1e0b7", Some(true)),
            (Holds::Machine, "usr-1.1.0", Some(true)),
            (Holds::Machine, "usr-1.2.0", Some(false)),
            (Holds::Machine, "usr-1.10.0", Some(false)),
            (Holds::Damaged, "usr-1.2.0", Some(true)),
            (Holds::Damaged, "usr-1.3.0", None),
            (Holds::Unfinished, "usr-1.1.0", Some(false)),
        ] {
            let mut disks = [disk("/dev/a", "1", 480, holds)];
            disks[0].parts = vec![Part {
                path: String::new(),
                name: name.to_owned(),
                formatted: true,
            }];
            assert_eq!(
                installed(&disks).unwrap().map_or(Some(false), |disk| due(
                    disk,
                    SlotHistory::default(),
                    medium,
                    false
                )
                .ok()),
                expected,
                "{disks:?}"
            );
        }
        let two = [Holds::Machine, Holds::Damaged].map(|holds| disk("/dev/a", "1", 480, holds));
        assert!(installed(&two).is_err());
    }

    #[test]
    fn staged_or_failed_version_does_not_count() {
        let version = |minor: u8| format!("1.{minor}.0").parse::<Version>().unwrap();
        // The disk has 1.1.0 and 1.2.0, and its minimum allowed version is 1.1.0.
        for (holds, kept, staged, medium, downgrade, expected) in [
            (Holds::Damaged, None, Some(2), 1, false, Some(true)),
            (Holds::Damaged, Some(1), Some(2), 1, false, Some(true)),
            (Holds::Machine, Some(1), Some(2), 2, false, Some(true)),
            (Holds::Machine, Some(1), Some(2), 1, true, Some(false)),
            (Holds::Damaged, None, None, 1, false, None),
            (Holds::Damaged, Some(2), Some(2), 1, false, None),
            (Holds::Machine, Some(2), Some(2), 1, false, Some(false)),
            (Holds::Machine, Some(2), Some(2), 1, true, Some(true)),
            (Holds::Machine, Some(2), Some(2), 0, true, None),
        ] {
            let mut disk = disk("/dev/a", "1", 480, holds);
            let slot = |name: &str| Part {
                path: String::new(),
                name: name.to_owned(),
                formatted: true,
            };
            disk.parts = ["usr-1.1.0", "usr-1.2.0"].map(slot).into();
            let history = SlotHistory {
                kept: kept.map(version),
                staged: staged.map(version),
                floor: version(1),
            };
            let found = due(&disk, history, version(medium), downgrade);
            assert_eq!(
                found.ok(),
                expected,
                "{:?} {history:?} {medium}",
                disk.holds
            );
        }
    }
}
