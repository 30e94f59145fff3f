//! What the firmware remembers of an installed disk. It helps, and nothing depends on it: firmware that forgets finds the
//! boot loader by its usual name.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_plan::disks::Disk;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::host::firmware::{SENT, VARIABLES};
use crate::host::programs;

/// Firmware may take its time to write.
const ASKED: Duration = Duration::from_secs(60);

/// What the entry is called in the firmware's menu.
const LABEL: &str = "machined";

/// Kept over restarts, for the operating system too.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// How often the disk is tried that has not run the machine: firmware that does not listen would start the medium for ever.
const TRIES: u8 = 3;

/// Where an ext4 file system says when it was mounted, when written and how often mounted: other bytes after each start.
const MOUNTS: u64 = 1024 + 0x2c;

type Mounts = [u8; 10];

/// Has the firmware start this disk first, from now on.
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

/// Has it start this disk next, unless that was in vain. Whether it was told.
pub async fn send_to(disk: &Disk) -> anyhow::Result<bool> {
    if !Path::new(VARIABLES).exists() {
        return Ok(false);
    }
    let state = disk.parts.iter().find(|part| part.name == "state");
    let mounts = match state {
        Some(part) => mounts(Path::new(&part.path))?,
        // It is made when the disk first runs the machine.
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
        .context("the firmware has not kept the entry")?;
    programs::run("efibootmgr", &["--quiet", "--bootnext", number], "", ASKED).await?;
    keep(&variable, &noted).with_context(|| format!("write {}", variable.display()))?;
    Ok(true)
}

pub(super) fn mounts(state: &Path) -> anyhow::Result<Mounts> {
    let mut mounts = Mounts::default();
    File::open(state)
        .and_then(|file| file.read_exact_at(&mut mounts, MOUNTS))
        .with_context(|| format!("read {}", state.display()))?;
    Ok(mounts)
}

/// What is noted of the next try, if there is one: the variable's attributes, the disk's mounts, and how many tries have
/// found them so.
fn noted(before: &[u8], mounts: Mounts) -> Option<Vec<u8>> {
    let known = [&ATTRIBUTES[..], &mounts].concat();
    let tries = match before.strip_prefix(&known[..]) {
        Some([tries]) => *tries,
        _ => 0,
    };
    (tries < TRIES).then(|| [&known[..], &[tries + 1]].concat())
}

fn keep(variable: &Path, value: &[u8]) -> std::io::Result<()> {
    // The kernel guards variables that it does not know against being written again.
    if let Ok(file) = File::open(variable) {
        let flags = ioctl_getflags(&file)?;
        ioctl_setflags(&file, flags - IFlags::IMMUTABLE)?;
    }
    // It wants the value in one piece, and takes no other file's place.
    #[allow(
        clippy::disallowed_methods,
        reason = "a variable of the firmware is written at once, or not at all"
    )]
    std::fs::write(variable, value)
}

/// The numbers of our entries, each on a line: `Boot0003* machined`, a tab, and where it leads.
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
        assert_eq!(again.last(), Some(&1), "the machine has run from it since");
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
