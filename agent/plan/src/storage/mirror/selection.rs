//! Chooses the two disks of a new mirror.

use machine_config::DiskSelector;

use crate::storage::disks::{
    Disk, DiskSelectionError, UnknownDataPolicy, choose_install_disk, choose_system_disk,
    matches_selector, refusal_with_disk_list,
};

/// Returns the install disk and the disk that mirrors it. If both selectors match the same two
/// disks, those are used. The second disk is `None` if no other disk matches `mirror`: the mirror
/// then starts degraded, and is rebuilt when a matching disk is attached.
pub fn choose_mirrored_disks(
    disks: &[Disk],
    first: &DiskSelector,
    mirror: &DiskSelector,
) -> Result<(Disk, Option<Disk>), DiskSelectionError> {
    let matching = |selector: &DiskSelector| -> Vec<&Disk> {
        let is_default = |disk: &Disk| disk.contents.is_empty_or_unfinished_install() && !disk.usb;
        let disks = disks.iter().filter(|disk| disk.unusable.is_none());
        disks
            .filter(|disk| matches_selector(selector, disk))
            .filter(|disk| !selector.is_empty() || is_default(disk))
            .collect()
    };
    let (for_first, for_mirror) = (matching(first), matching(mirror));
    let reserved = match for_mirror[..] {
        [only] if for_first != for_mirror => Some(only),
        [_, second] if for_first == for_mirror => Some(second),
        _ => None,
    };
    let others = disks.iter().filter(|disk| Some(*disk) != reserved);
    let first = choose_install_disk(&others.cloned().collect::<Vec<_>>(), first)?.clone();
    let second = choose_mirror_disk(disks, &first, mirror, UnknownDataPolicy::AllowPath)?;
    Ok((first, second))
}

/// Returns the disk that mirrors `first`, or `None` if no other disk matches the selector.
/// A disk image calls this unattended at boot, so a path is not enough to erase unknown data.
pub fn choose_second_disk(
    disks: &[Disk],
    first: &Disk,
    mirror: &DiskSelector,
) -> Result<Option<Disk>, DiskSelectionError> {
    choose_mirror_disk(disks, first, mirror, UnknownDataPolicy::RequireSerialOrWwn)
}

fn choose_mirror_disk(
    disks: &[Disk],
    first: &Disk,
    mirror: &DiskSelector,
    policy: UnknownDataPolicy,
) -> Result<Option<Disk>, DiskSelectionError> {
    let others = disks.iter().filter(|disk| disk.path != first.path);
    let others: Vec<Disk> = others.cloned().collect();
    if !others.iter().any(|disk| matches_selector(mirror, disk)) {
        if mirror.has_serial_or_wwn() && matches_selector(mirror, first) {
            let why = format!(
                "machine.install.mirror selects {}, which is the first system disk",
                first.path
            );
            return Err(refusal_with_disk_list(disks, &why, "select the other disk"));
        }
        return Ok(None);
    }
    let second =
        choose_system_disk(&others, mirror, policy).map_err(|refusal| DiskSelectionError {
            reason: format!("machine.install.mirror: {}", refusal.reason),
            ..refusal
        })?;
    match sector_size_mismatch(first, second) {
        Some(why) => Err(refusal_with_disk_list(
            disks,
            &format!("cannot mirror to {}: {why}", second.path),
            "choose two disks with the same sector size",
        )),
        None => Ok(Some(second.clone())),
    }
}

/// The boot partition's file system and the arrays depend on the sector size.
pub(super) fn sector_size_mismatch(first: &Disk, second: &Disk) -> Option<String> {
    (first.sector_bytes != second.sector_bytes).then(|| {
        format!(
            "the disk has {}-byte sectors, but the other system disk has {}-byte sectors",
            second.sector_bytes, first.sector_bytes
        )
    })
}
