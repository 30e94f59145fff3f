//! Whether a medium puts its system onto a disk that has a machine's state already.

use crate::disks::{Disk, Holds};
use crate::release::Version;

/// One step of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The boot partition loses its first block: until it is back, the firmware goes on to the medium.
    Disable,
    /// One slot and the rest of the boot partition are written.
    Copy,
    /// The slot gets its name, and the other loses its own.
    Name,
    /// The first block.
    Enable,
}

/// In their order. One that was cut short begins anew.
pub const STEPS: [Step; 4] = [Step::Disable, Step::Copy, Step::Name, Step::Enable];

impl Step {
    /// For the console.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Disable => "leave the medium in",
            Self::Copy => "copying",
            Self::Name => "naming partitions",
            Self::Enable => "boot loader",
        }
    }
}

/// What a disk's state partition records about its two slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotHistory {
    /// The version that the last finished trial left running.
    pub kept: Option<Version>,
    /// The version that was last written to a slot, unless it is being tried.
    pub staged: Option<Version>,
    /// The lowest version that the machine accepts.
    pub floor: Version,
}

/// Returns the one disk that has an installed machine.
pub fn installed(disks: &[Disk]) -> Result<Option<&Disk>, String> {
    let mut machines = disks.iter().filter(|disk| disk.holds.is_machine());
    match (machines.next(), machines.next()) {
        (Some(disk), Some(other)) => Err(format!(
            "{} and {} both have an installed machine: take one out",
            disk.path, other.path
        )),
        (disk, _) => Ok(disk),
    }
}

/// Whether an installer image of version `medium` reinstalls the system on this disk. Without
/// `downgrade`, an image that is left in a machine never takes it back to an earlier version.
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
            "{path} has version {has}, and this medium {medium}: take one of {has} or later, or make it with --downgrade"
        )),
        _ if medium < history.floor => Err(format!(
            "cannot install version {medium} on {path}: the minimum allowed version is {}",
            history.floor
        )),
        _ => Ok(true),
    }
}

/// Returns the version that the disk runs, ignoring one that was only staged or that failed.
fn current_version(disk: &Disk, history: SlotHistory) -> Option<Version> {
    // Before there were releases a system was called by a digest.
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
        // The disk has 1.1.0 and 1.2.0, and its floor is 1.1.0.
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
