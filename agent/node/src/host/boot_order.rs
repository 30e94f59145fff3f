//! Manages the firmware's boot entries for the system disks. The entries are optional: firmware
//! that loses them finds the boot loader at the default path.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::host::{firmware, programs};

/// Timeout for `efibootmgr`. Firmware can be slow to write variables.
const EFIBOOTMGR_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the entries in the firmware's boot menu.
const LABEL: &str = "machined";

async fn efibootmgr(arguments: &[&str]) -> anyhow::Result<String> {
    programs::run("efibootmgr", arguments, "", EFIBOOTMGR_TIMEOUT).await
}

/// Puts these disks first in the firmware's boot order, in the given order, and removes machined's
/// entries for any other disks.
pub async fn set_boot_disks(disks: &[impl AsRef<Path>]) -> anyhow::Result<()> {
    if firmware::has_variables() {
        replace_entries(disks).await?;
    }
    Ok(())
}

/// Like [`set_boot_disks`], and also makes the firmware boot the first disk next, even if it
/// ignores or rewrites its boot order.
pub async fn set_next_boot_disk(disks: &[impl AsRef<Path>]) -> anyhow::Result<()> {
    let number = replace_entries(disks)
        .await?
        .context("the firmware did not store the new boot entry")?;
    efibootmgr(&["--quiet", "--bootnext", &number]).await?;
    Ok(())
}

/// Returns the number of the first disk's entry.
async fn replace_entries(disks: &[impl AsRef<Path>]) -> anyhow::Result<Option<String>> {
    for number in own_entry_numbers(&efibootmgr(&[]).await?) {
        efibootmgr(&["--quiet", "--delete-bootnum", "--bootnum", number]).await?;
    }
    let mut created: Vec<String> = Vec::new();
    // Each new entry becomes the first in the boot order.
    for disk in disks.iter().rev() {
        let disk = disk.as_ref().display().to_string();
        let entry = ["--create", "--disk", &disk, "--part", "1", "--label", LABEL];
        let loader = ["--loader", r"\EFI\BOOT\BOOTX64.EFI"];
        let listed = efibootmgr(&[&entry[..], &loader[..]].concat()).await?;
        let new = own_entry_numbers(&listed).find(|number| !created.iter().any(|c| c == number));
        created.extend(new.map(str::to_owned));
    }
    Ok(created.pop().filter(|_| created.len() + 1 == disks.len()))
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
