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

/// The disk that a medium of this version renews; none where there is nothing to do. A medium that is left in a machine never takes
/// it back to an earlier version.
pub fn due(disks: &[Disk], medium: Version) -> Result<Option<&Disk>, String> {
    let mut machines = disks.iter().filter(|disk| disk.holds.is_machine());
    let Some(disk) = machines.next() else {
        return Ok(None);
    };
    if let Some(other) = machines.next() {
        return Err(format!(
            "{} and {} both have an installed machine: take one out",
            disk.path, other.path
        ));
    }
    // Before there were releases a system was called by a digest.
    let names = disk
        .parts
        .iter()
        .filter_map(|part| part.name.strip_prefix("usr-"));
    match names.filter_map(|name| name.parse::<Version>().ok()).max() {
        Some(has) if has >= medium && disk.holds == Holds::Machine => Ok(None),
        Some(has) if has > medium => Err(format!(
            "{} has version {has}, and this medium {medium}: take one of {has} or later",
            disk.path
        )),
        _ => Ok(Some(disk)),
    }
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
                due(&disks, medium).ok().map(|disk| disk.is_some()),
                expected,
                "{disks:?}"
            );
        }
        let two = [Holds::Machine, Holds::Damaged].map(|holds| disk("/dev/a", "1", 480, holds));
        assert!(due(&two, medium).is_err());
    }
}
