//! Manages the UEFI boot entry of an installed disk. The entry is optional: firmware that loses it
//! finds the boot loader at the default path.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_plan::disks::Disk;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::host::firmware::{SENT, VARIABLES};
use crate::host::programs;

/// Timeout for `efibootmgr`. Firmware can be slow to write variables.
const ASKED: Duration = Duration::from_secs(60);

/// The name of the entry in the firmware's boot menu.
const LABEL: &str = "machined";

/// EFI variable attributes: non-volatile, with boot service and runtime access.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// The maximum number of attempts to boot a disk that does not come up. Without a limit, firmware
/// that ignores `BootNext` would boot the installer image forever.
const TRIES: u8 = 3;

/// Offset of the mount time, write time and mount count in an ext4 superblock. These bytes change
/// with every boot.
const MOUNTS: u64 = 1024 + 0x2c;

type Mounts = [u8; 10];

/// Puts this disk first in the firmware's boot order.
pub async fn prefer(disk: &Path) -> anyhow::Result<()> {
    if !Path::new(VARIABLES).exists() {
        return Ok(());
    }
    let before = programs::run("efibootmgr", &[], "", ASKED).await?;
    for number in numbers(&before) {
        programs::run(
            "efibootmgr",
            &["--quiet", "--delete-bootnum", "--bootnum", number],
            "",
            ASKED,
        )
        .await?;
    }
    let disk = disk.display().to_string();
    let words = [
        "--quiet", "--create", "--disk", &disk, "--part", "1", "--label", LABEL,
    ];
    let loader = ["--loader", r"\EFI\BOOT\BOOTX64.EFI"];
    let words = [&words[..], &loader[..]].concat();
    programs::run("efibootmgr", &words, "", ASKED)
        .await
        .map(drop)
}

/// Makes the firmware boot this disk next. Returns `false` if there are no EFI variables or the
/// attempts for this disk are used up.
pub async fn send_to(disk: &Disk) -> anyhow::Result<bool> {
    if !Path::new(VARIABLES).exists() {
        return Ok(false);
    }
    let state = disk.parts.iter().find(|part| part.name == "state");
    let mounts = match state {
        Some(part) => mounts(Path::new(&part.path))?,
        // The state partition is created when the machine first boots from the disk.
        None => Mounts::default(),
    };
    let variable = Path::new(VARIABLES).join(SENT);
    let Some(noted) = noted(&std::fs::read(&variable).unwrap_or_default(), mounts) else {
        return Ok(false);
    };
    prefer(Path::new(&disk.path)).await?;
    let all = programs::run("efibootmgr", &[], "", ASKED).await?;
    let number = numbers(&all)
        .next()
        .context("the firmware did not store the new boot entry")?;
    programs::run("efibootmgr", &["--quiet", "--bootnext", number], "", ASKED).await?;
    keep(&variable, &noted).with_context(|| format!("cannot write {}", variable.display()))?;
    Ok(true)
}

pub(super) fn mounts(state: &Path) -> anyhow::Result<Mounts> {
    let mut mounts = Mounts::default();
    File::open(state)
        .and_then(|file| file.read_exact_at(&mut mounts, MOUNTS))
        .with_context(|| format!("cannot read {}", state.display()))?;
    Ok(mounts)
}

/// Returns the EFI variable contents for the next boot attempt, or `None` if no attempts remain.
/// The contents are the attributes, the disk's mount stamp, and the number of attempts made with
/// that stamp.
fn noted(before: &[u8], mounts: Mounts) -> Option<Vec<u8>> {
    let known = [&ATTRIBUTES[..], &mounts].concat();
    let tries = match before.strip_prefix(&known[..]) {
        Some([tries]) => *tries,
        _ => 0,
    };
    (tries < TRIES).then(|| [&known[..], &[tries + 1]].concat())
}

fn keep(variable: &Path, value: &[u8]) -> std::io::Result<()> {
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
fn numbers(listed: &str) -> impl Iterator<Item = &str> {
    listed.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("Boot")?.split_at_checked(4)?;
        let name = rest.trim_start_matches(['*', ' ']).split('\t').next()?;
        (name.trim() == LABEL && number.bytes().all(|b| b.is_ascii_hexdigit())).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_does_not_start_is_tried_three_times_and_one_that_does_always() {
        let (before, after) = (Mounts::default(), [1; 10]);
        let mut kept = Vec::new();
        for _ in 0..TRIES {
            kept = noted(&kept, before).unwrap();
        }
        assert_eq!(noted(&kept, before), None);
        let again = noted(&kept, after).unwrap();
        assert_eq!(again.last(), Some(&1), "the count restarts because the machine has booted from the disk");
        assert!(noted(b"another form", after).is_some());
    }

    #[test]
    fn our_entries_are_told_from_others() {
        let listed = "BootCurrent: 0001\nBootOrder: 0001,0003\n\
                      Boot0001* UEFI QEMU DVD-ROM\tPciRoot(0x0)\nBoot0003* machined\tHD(1,GPT,…)\n\
                      Boot000A  machined\tHD(1)\nBoot000B* machined old\tHD(1)\n";
        assert_eq!(numbers(listed).collect::<Vec<_>>(), ["0003", "000A"]);
    }
}
