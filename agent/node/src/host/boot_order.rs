//! Manages the firmware's boot entries for the system disks. The entries are optional: firmware
//! that loses them finds the boot loader at the default path.

mod menu;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_config::Architecture;

use self::menu::BootMenu;
use crate::host::{firmware, programs};

/// Timeout for `efibootmgr`. Firmware can be slow to write variables.
const EFIBOOTMGR_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the entries in the firmware's boot menu.
const LABEL: &str = "machined";

async fn efibootmgr(arguments: &[&str]) -> anyhow::Result<String> {
    programs::run("efibootmgr", arguments, "", EFIBOOTMGR_TIMEOUT).await
}

async fn read_menu() -> anyhow::Result<BootMenu> {
    Ok(BootMenu::parse(&efibootmgr(&[]).await?))
}

/// Replaces machined's boot entries with entries for these disks, in the given order. See
/// [`BootMenu::order_with`] for their positions.
pub async fn set_boot_disks(disks: &[impl AsRef<Path>]) -> anyhow::Result<()> {
    if firmware::has_variables() {
        replace_entries(disks).await?;
    }
    Ok(())
}

/// Like [`set_boot_disks`], and also makes the firmware boot the first disk next, even if it
/// ignores or rewrites its boot order.
pub async fn set_next_boot_disk(disks: &[impl AsRef<Path>]) -> anyhow::Result<()> {
    let numbers = replace_entries(disks).await?;
    set_next_entry(numbers.first().context("there is no disk to boot")?).await
}

/// Makes the next boot skip the entries that come before machined's, so that a new installation
/// starts instead of the network installer.
pub async fn skip_earlier_entries_once() -> anyhow::Result<()> {
    if firmware::has_variables()
        && let Some(number) = read_menu().await?.own_entry_behind_others()
    {
        set_next_entry(number).await?;
    }
    Ok(())
}

async fn set_next_entry(number: &str) -> anyhow::Result<()> {
    efibootmgr(&["--quiet", "--bootnext", number]).await?;
    Ok(())
}

/// Returns the numbers of the new entries. The old entries are deleted last, so that a power cut or
/// a full variable store leaves the machine with its entries in their positions.
async fn replace_entries(disks: &[impl AsRef<Path>]) -> anyhow::Result<Vec<String>> {
    let before = read_menu().await?;
    let old = before.own_entries();
    let mut created: Vec<String> = Vec::new();
    let loader_path = format!(r"\EFI\BOOT\{}", Architecture::NATIVE.boot_loader_file());
    for disk in disks {
        let disk = disk.as_ref().display().to_string();
        let entry = ["--create-only", "--disk", &disk, "--part", "1"];
        let loader = ["--label", LABEL, "--loader", &loader_path];
        let listed = efibootmgr(&[&entry[..], &loader[..]].concat()).await?;
        let mut own = BootMenu::parse(&listed).own_entries().into_iter();
        let new = own.find(|number| !old.contains(number) && !created.contains(number));
        created.push(new.context("the firmware did not store the new boot entry")?);
    }
    let order = before.order_with(&created).join(",");
    efibootmgr(&["--quiet", "--bootorder", &order]).await?;
    for number in &old {
        efibootmgr(&["--quiet", "--delete-bootnum", "--bootnum", number]).await?;
    }
    Ok(created)
}
