//! Chooses the disk to install on.

use machine_config::DiskSelector;

use super::selector::{
    DiskSelectionError, SELECT_DISK_HINT, find_single_disk, join_paths, refusal_with_disk_list,
};
use super::{Disk, DisplaySize};

/// The minimum size of the install disk. It holds the boot loader, two OS slots, etcd's data and
/// the machine's state.
pub const MIN_INSTALL_DISK_BYTES: u64 = 11_000_000_000;

const UNKNOWN_DATA_HINT: &str = "to erase data in an unknown format, select the disk by its path, \
    serial or wwn, or overwrite its first and last MiB with zeros";

/// Which selectors may erase a disk that has data but no signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownDataPolicy {
    /// A path is enough, because `wipefs` can leave such data and a disk may have no serial number.
    AllowPath,
    RequireSerialOrWwn,
}

/// Returns the disk to install on, if exactly one disk matches and it may be overwritten.
/// `selector.path` must be the device itself, not a symlink.
pub fn choose_install_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> Result<&'a Disk, DiskSelectionError> {
    choose_system_disk(disks, selector, UnknownDataPolicy::AllowPath)
}

pub(crate) fn choose_system_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
    policy: UnknownDataPolicy,
) -> Result<&'a Disk, DiskSelectionError> {
    let erasable_by_path =
        |disk: &Disk| policy == UnknownDataPolicy::AllowPath && disk.contents.is_unknown_data();
    let refusal = |why: String, next: &str| Err(refusal_with_disk_list(disks, &why, next));
    let usable = |disk: &&Disk| disk.unusable.is_none() && disk.bytes >= MIN_INSTALL_DISK_BYTES;
    let disk = if selector.is_empty() {
        // Without a selector, never pick a USB drive or a disk that contains data.
        let free = |disk: &&Disk| {
            usable(disk) && !disk.usb && disk.contents.is_empty_or_unfinished_install()
        };
        let free: Vec<&Disk> = disks.iter().filter(free).collect();
        match free.as_slice() {
            [disk] => *disk,
            [] => {
                let hint = if disks.iter().filter(usable).any(erasable_by_path) {
                    UNKNOWN_DATA_HINT
                } else {
                    SELECT_DISK_HINT
                };
                return refusal(
                    format!(
                        "cannot choose an install disk: there is no empty disk of at least {}",
                        DisplaySize(MIN_INSTALL_DISK_BYTES)
                    ),
                    hint,
                );
            }
            several => {
                return refusal(
                    format!(
                        "cannot choose an install disk, because more than one disk is empty: {}",
                        join_paths(several)
                    ),
                    SELECT_DISK_HINT,
                );
            }
        }
    } else {
        find_single_disk(disks, selector)?
    };
    check_chosen_disk(disks, disk, selector, erasable_by_path(disk))?;
    Ok(disk)
}

fn check_chosen_disk(
    disks: &[Disk],
    disk: &Disk,
    selector: &DiskSelector,
    erasable_by_path: bool,
) -> Result<(), DiskSelectionError> {
    let refusal = |why: String, next: &str| Err(refusal_with_disk_list(disks, &why, next));
    if let Some(why) = disk.unusable {
        return refusal(
            format!("install disk {} cannot be used: {why}", disk.path),
            "choose another disk",
        );
    }
    if disk.bytes < MIN_INSTALL_DISK_BYTES {
        let why = format!(
            "install disk {} is smaller than the required {}",
            disk.path,
            DisplaySize(MIN_INSTALL_DISK_BYTES)
        );
        return refusal(why, "choose another disk");
    }
    let may_erase = selector.has_serial_or_wwn() || (selector.path.is_some() && erasable_by_path);
    if !disk.contents.is_empty_or_unfinished_install() && !may_erase {
        let why = format!("install disk {} is not empty: {}", disk.path, disk.contents);
        if erasable_by_path {
            return refusal(why, UNKNOWN_DATA_HINT);
        }
        return refusal(
            why,
            "to erase all data on the disk, select it by its serial or wwn",
        );
    }
    Ok(())
}
