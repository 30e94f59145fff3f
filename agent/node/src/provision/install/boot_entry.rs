//! Manages the UEFI boot entry of an installed disk. The entry is optional: firmware that loses it
//! finds the boot loader at the default path.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_plan::disks::Disk;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::host::firmware::{BOOT_REDIRECTED_TO_DISK_VARIABLE, EFIVARS_DIR};
use crate::host::programs;

/// Timeout for `efibootmgr`. Firmware can be slow to write variables.
const EFIBOOTMGR_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the entry in the firmware's boot menu.
const LABEL: &str = "machined";

/// EFI variable attributes: non-volatile, with boot service and runtime access.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// The maximum number of attempts to boot a disk that does not come up. Without a limit, firmware
/// that ignores `BootNext` would boot the installer image forever.
const MAX_BOOT_ATTEMPTS: u8 = 3;

/// Offset of the mount time, write time and mount count in an ext4 superblock. These bytes change
/// with every boot.
const MOUNT_STAMP_OFFSET: u64 = 1024 + 0x2c;

type MountStamp = [u8; 10];

/// Puts this disk first in the firmware's boot order.
pub async fn set_default_boot_disk(disk: &Path) -> anyhow::Result<()> {
    if !Path::new(EFIVARS_DIR).exists() {
        return Ok(());
    }
    let before = programs::run("efibootmgr", &[], "", EFIBOOTMGR_TIMEOUT).await?;
    for number in own_entry_numbers(&before) {
        programs::run(
            "efibootmgr",
            &["--quiet", "--delete-bootnum", "--bootnum", number],
            "",
            EFIBOOTMGR_TIMEOUT,
        )
        .await?;
    }
    let disk = disk.display().to_string();
    let args = [
        "--quiet", "--create", "--disk", &disk, "--part", "1", "--label", LABEL,
    ];
    let loader = ["--loader", r"\EFI\BOOT\BOOTX64.EFI"];
    let args = [&args[..], &loader[..]].concat();
    programs::run("efibootmgr", &args, "", EFIBOOTMGR_TIMEOUT)
        .await
        .map(drop)
}

/// Makes the firmware boot this disk next. Returns `false` if there are no EFI variables or the
/// attempts for this disk are used up.
pub async fn set_next_boot_disk(disk: &Disk) -> anyhow::Result<bool> {
    if !Path::new(EFIVARS_DIR).exists() {
        return Ok(false);
    }
    let state = disk.partitions.iter().find(|part| part.name == "state");
    let mounts = match state {
        Some(part) => read_mount_stamp(Path::new(&part.path))?,
        // The state partition is created when the machine first boots from the disk.
        None => MountStamp::default(),
    };
    let variable = Path::new(EFIVARS_DIR).join(BOOT_REDIRECTED_TO_DISK_VARIABLE);
    let Some(record) = next_attempt_record(&std::fs::read(&variable).unwrap_or_default(), mounts)
    else {
        return Ok(false);
    };
    set_default_boot_disk(Path::new(&disk.path)).await?;
    let all = programs::run("efibootmgr", &[], "", EFIBOOTMGR_TIMEOUT).await?;
    let number = own_entry_numbers(&all)
        .next()
        .context("the firmware did not store the new boot entry")?;
    programs::run(
        "efibootmgr",
        &["--quiet", "--bootnext", number],
        "",
        EFIBOOTMGR_TIMEOUT,
    )
    .await?;
    write_efi_variable(&variable, &record)
        .with_context(|| format!("cannot write {}", variable.display()))?;
    Ok(true)
}

pub(super) fn read_mount_stamp(state: &Path) -> anyhow::Result<MountStamp> {
    let mut mounts = MountStamp::default();
    File::open(state)
        .and_then(|file| file.read_exact_at(&mut mounts, MOUNT_STAMP_OFFSET))
        .with_context(|| format!("cannot read {}", state.display()))?;
    Ok(mounts)
}

/// Returns the EFI variable contents for the next boot attempt, or `None` if no attempts remain.
/// The contents are the attributes, the disk's mount stamp, and the number of attempts made with
/// that stamp.
fn next_attempt_record(previous: &[u8], mounts: MountStamp) -> Option<Vec<u8>> {
    let prefix = [&ATTRIBUTES[..], &mounts].concat();
    let tries = match previous.strip_prefix(&prefix[..]) {
        Some([tries]) => *tries,
        _ => 0,
    };
    (tries < MAX_BOOT_ATTEMPTS).then(|| [&prefix[..], &[tries + 1]].concat())
}

fn write_efi_variable(variable: &Path, value: &[u8]) -> std::io::Result<()> {
    // The kernel marks unknown EFI variables as immutable, so clear that flag first.
    if let Ok(file) = File::open(variable) {
        let flags = ioctl_getflags(&file)?;
        ioctl_setflags(&file, flags - IFlags::IMMUTABLE)?;
    }
    // efivarfs needs the value in a single write and does not support renaming.
    #[allow(
        clippy::disallowed_methods,
        reason = "an EFI variable is written atomically"
    )]
    std::fs::write(variable, value)
}

/// Returns the numbers of machined's entries in `efibootmgr` output. Each line has the form
/// `Boot0003* machined`, followed by a tab and the device path.
fn own_entry_numbers(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("Boot")?.split_at_checked(4)?;
        let name = rest.trim_start_matches(['*', ' ']).split('\t').next()?;
        (name.trim() == LABEL && number.bytes().all(|b| b.is_ascii_hexdigit())).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installer_sets_boot_next_at_most_three_times_until_the_disk_has_booted() {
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

    #[test]
    fn finds_only_efi_boot_entries_named_machined() {
        let listed = "BootCurrent: 0001\nBootOrder: 0001,0003\n\
                      Boot0001* UEFI QEMU DVD-ROM\tPciRoot(0x0)\nBoot0003* machined\tHD(1,GPT,…)\n\
                      Boot000A  machined\tHD(1)\nBoot000B* machined old\tHD(1)\n";
        assert_eq!(
            own_entry_numbers(listed).collect::<Vec<_>>(),
            ["0003", "000A"]
        );
    }
}
