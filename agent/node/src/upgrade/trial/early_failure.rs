//! Fails a trial boot that cannot reach the state volume, where the trial's record is stored.

use std::path::Path;

use machine_plan::formats::os_version::OsVersion;
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootEntryStatus};

use super::counted_entry_name;
use crate::host::journal::to_truncated_single_line;
use crate::host::{firmware, image};
use crate::upgrade::boot_loader::esp::{AUTO_DISCOVERED_KERNEL_DIR, list_kernel_images};
use crate::upgrade::boot_loader::partitions::BootPartitions;
use crate::upgrade::boot_loader::{list_and_repair_entries, rename_entry};

/// The UEFI variable in which the failed version leaves its reason for the previous version, as
/// `ENTRY_NUMBER VERSION REASON`.
const REASON_VARIABLE: &str = "MachinedTrialFailure-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

/// The firmware has little space for variables.
const MAX_REASON_CHARS: usize = 200;

/// Marks the boot entry on trial as failed, so that the next boot starts the previous entry. Returns
/// `false`, and changes nothing, if this is not a trial boot or there is no entry to roll back to.
pub(crate) async fn fail_trial_without_state(why: &str) -> anyhow::Result<bool> {
    let Some(number) =
        counted_entry_name().and_then(|name| boot_entries::parse_entry_number(&name))
    else {
        return Ok(false);
    };
    let Some(esp) = BootPartitions::mount_if_booted_from_disk().await? else {
        return Ok(false);
    };
    let Some(entry) = entry_that_can_be_rolled_back(esp.mount_point(), number)? else {
        return Ok(false);
    };
    let why = to_truncated_single_line(why, MAX_REASON_CHARS);
    let reason = format!("{number} {} {why}", image::os_version());
    if let Err(error) = firmware::write_variable(REASON_VARIABLE, reason.as_bytes()) {
        tracing::warn!("{error:#}");
    }
    if entry.marked_failed() != entry {
        rename_entry(esp.mount_point(), &entry, &entry.marked_failed())?;
    }
    esp.copy_to_mirror().await?;
    Ok(true)
}

/// Returns the entry with this number if it is still on trial, and if the boot loader has something
/// else to boot.
fn entry_that_can_be_rolled_back(root: &Path, number: u32) -> anyhow::Result<Option<BootEntry>> {
    let entries = list_and_repair_entries(root)?;
    let is_good = |entry: &BootEntry| entry.status == BootEntryStatus::Good;
    // The installed version has no entry, because the boot loader finds its kernel image without one.
    let images = list_kernel_images(root);
    let has_fallback = entries.iter().any(is_good)
        || images
            .iter()
            .any(|image| image.path.starts_with(AUTO_DISCOVERED_KERNEL_DIR));
    let mut entries = entries.into_iter();
    Ok(entries.find(|entry| has_fallback && entry.number == number && !is_good(entry)))
}

/// Returns the reason that [`fail_trial_without_state`] has stored for this entry and version.
pub(super) fn stored_reason(number: u32, version: OsVersion) -> Option<String> {
    let text = String::from_utf8(firmware::read_variable(REASON_VARIABLE)?).ok()?;
    text.strip_prefix(&format!("{number} {version} "))
        .map(str::to_owned)
}

pub(super) fn delete_stored_reason() {
    firmware::delete_variable(REASON_VARIABLE);
}

#[cfg(test)]
mod tests {
    use machine_plan::health::snapshot::GatewayAndPeerReachability;
    use machine_plan::upgrade::boot_entries::BootTarget;

    use super::*;
    use crate::upgrade::boot_loader::add_entry;
    use crate::upgrade::boot_loader::esp::tests::write_test_kernel_image;

    #[test]
    fn first_upgrade_can_roll_back_to_the_installed_image_which_has_no_entry() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let target = BootTarget {
            extensions: None,
            image: "new".to_owned(),
            version: None,
            arguments: None,
        };
        let entry = BootEntry::new_trial_entry(&[], target, GatewayAndPeerReachability::default());
        add_entry(root, &entry).unwrap();
        let found = |number| entry_that_can_be_rolled_back(root, number).unwrap();
        assert_eq!(found(entry.number), None, "nothing else could boot");
        write_test_kernel_image(root, "usrhash=1");
        assert_eq!(found(entry.number), Some(entry.clone()));
        assert_eq!(found(entry.number + 1), None);
    }
}
