//! Reads, writes and deletes UEFI variables.

use std::fs::File;
use std::path::Path;

use anyhow::Context;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::durable;

/// The efivarfs mount point, which has one file per UEFI variable.
pub const EFIVARS_DIR: &str = "/sys/firmware/efi/efivars";

/// Reads a UEFI variable's value, without the four leading attribute bytes.
pub fn read_variable(name: &str) -> Option<Vec<u8>> {
    let bytes = std::fs::read(Path::new(EFIVARS_DIR).join(name)).ok()?;
    Some(bytes.get(4..)?.to_vec())
}

/// EFI variable attributes: non-volatile, with boot service and runtime access.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// Whether the machine was booted by UEFI firmware that offers its variables.
pub fn has_variables() -> bool {
    Path::new(EFIVARS_DIR).exists()
}

/// Creates or replaces a non-volatile UEFI variable.
pub fn write_variable(name: &str, value: &[u8]) -> anyhow::Result<()> {
    let path = Path::new(EFIVARS_DIR).join(name);
    let write = || {
        if let Ok(file) = File::open(&path) {
            clear_immutable_flag(&file)?;
        }
        // efivarfs needs the value in a single write and does not support renaming.
        #[allow(
            clippy::disallowed_methods,
            reason = "an EFI variable is written atomically"
        )]
        std::fs::write(&path, [&ATTRIBUTES[..], value].concat())
    };
    write().with_context(|| format!("cannot write UEFI variable {name}"))
}

/// efivarfs marks variables immutable to prevent accidental changes.
fn clear_immutable_flag(file: &File) -> std::io::Result<()> {
    let flags = ioctl_getflags(file)?;
    Ok(ioctl_setflags(file, flags - IFlags::IMMUTABLE)?)
}

/// The variables that make the boot loader start an entry other than the newest good one, or wait
/// at its menu. Other systems' installers and users of the boot menu leave them behind.
const BOOT_OVERRIDE_VARIABLES: [&str; 3] = [
    "LoaderEntryOneShot-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
    "LoaderEntryDefault-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
    "LoaderConfigTimeout-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
];

/// The UEFI variable that records that the installer image redirected the boot to the disk.
/// `efibootmgr` has no way to express this.
pub const BOOT_REDIRECTED_TO_DISK_VARIABLE: &str =
    "MachinedSentToDisk-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

/// Deletes the boot loader's override variables. If the firmware refuses, a warning is logged and
/// the boot loader may still follow the override.
pub fn clear_boot_overrides() {
    BOOT_OVERRIDE_VARIABLES
        .into_iter()
        .for_each(delete_variable);
}

/// Deletes a UEFI variable if it exists, and logs the outcome.
pub fn delete_variable(name: &str) {
    let path = Path::new(EFIVARS_DIR).join(name);
    let Ok(file) = File::open(&path) else {
        return;
    };
    match clear_immutable_flag(&file).and_then(|()| durable::remove_without_sync(&path)) {
        Ok(()) => tracing::info!("deleted UEFI variable {name}"),
        Err(error) => tracing::warn!("cannot delete UEFI variable {name}: {error}"),
    }
}
