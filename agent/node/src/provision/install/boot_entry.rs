//! Redirects the boot from the installer image to a disk that already has an installation.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use machine_plan::storage::disks::Disk;

use crate::host::boot_order;
use crate::host::firmware::{self, BOOT_REDIRECTED_TO_DISK_VARIABLE};

/// The maximum number of attempts to boot a disk that does not come up. Without a limit, firmware
/// that ignores `BootNext` would boot the installer image forever. The limit must exceed the boot
/// loader's tries of a new version, or the boot that rolls back would never reach the disk.
const MAX_BOOT_ATTEMPTS: u8 = 5;

/// Offset of the mount time, write time and mount count in an ext4 superblock. These bytes change
/// with every boot. On a mirrored or encrypted disk they never change, so `machined unlock` deletes
/// the variable instead.
const MOUNT_STAMP_OFFSET: u64 = 1024 + 0x2c;

type MountStamp = [u8; 10];

/// Makes the firmware boot the first of a machine's system disks next. Returns `false` if there are
/// no EFI variables or the attempts for this disk are used up.
pub async fn try_set_next_boot_to_installed_disk(disks: &[&Disk]) -> anyhow::Result<bool> {
    let Some(first) = disks.first().filter(|_| firmware::has_variables()) else {
        return Ok(false);
    };
    let mounts = match first.partition("state") {
        Some(part) => read_last_mount_stamp(Path::new(&part.path))?,
        // The state partition is created when the machine first boots from the disk.
        None => MountStamp::default(),
    };
    let previous = firmware::read_variable(BOOT_REDIRECTED_TO_DISK_VARIABLE).unwrap_or_default();
    let Some(record) = next_attempt_record(&previous, mounts) else {
        return Ok(false);
    };
    let paths: Vec<&String> = disks.iter().map(|disk| &disk.path).collect();
    boot_order::set_next_boot_disk(&paths).await?;
    firmware::write_variable(BOOT_REDIRECTED_TO_DISK_VARIABLE, &record)?;
    Ok(true)
}

pub(super) fn read_last_mount_stamp(state: &Path) -> anyhow::Result<MountStamp> {
    let mut mounts = MountStamp::default();
    File::open(state)
        .and_then(|file| file.read_exact_at(&mut mounts, MOUNT_STAMP_OFFSET))
        .with_context(|| format!("cannot read {}", state.display()))?;
    Ok(mounts)
}

/// Returns the EFI variable contents for the next boot attempt, or `None` if no attempts remain.
/// The contents are the disk's mount stamp, and the number of attempts made with that stamp.
fn next_attempt_record(previous: &[u8], mounts: MountStamp) -> Option<Vec<u8>> {
    let tries = match previous.strip_prefix(&mounts[..]) {
        Some([tries]) => *tries,
        _ => 0,
    };
    (tries < MAX_BOOT_ATTEMPTS).then(|| [&mounts[..], &[tries + 1]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_reaches_the_disk_after_every_trial_boot_has_failed() {
        let mut record = Vec::new();
        for _ in 0..=machine_plan::upgrade::boot_entries::BOOT_TRIES {
            record = next_attempt_record(&record, MountStamp::default()).unwrap();
        }
    }

    #[test]
    fn installer_limits_its_attempts_until_the_disk_has_booted() {
        let (before, after) = (MountStamp::default(), [1; 10]);
        let mut record = Vec::new();
        for _ in 0..MAX_BOOT_ATTEMPTS {
            record = next_attempt_record(&record, before).unwrap();
        }
        assert_eq!(next_attempt_record(&record, before), None);
        let again = next_attempt_record(&record, after).unwrap();
        assert_eq!(
            again.last(),
            Some(&1),
            "the count restarts because the machine has booted from the disk"
        );
        assert!(next_attempt_record(b"another form", after).is_some());
    }
}
