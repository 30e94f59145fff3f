//! Upgrades a machine with two boot partitions, with a power cut after every disk step.

use machine_plan::health::snapshot::GatewayAndPeerReachability;
use machine_plan::upgrade::boot_entries::{BootEntry, BootEntryStatus, BootTarget};

use super::*;
use crate::durable::steps;
use crate::upgrade::boot_loader::mark_entry_good;

const NEW_IMAGE: &str = "EFI/machined/2.efi";

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    copy_missing_images(from, to)?;
    copy_entries_and_remove_old_images(from, to)
}

/// Boots a disk as systemd-boot does, and returns the entry on trial, if any.
fn count_boot(root: &Path) -> anyhow::Result<Option<BootEntry>> {
    let entries = list_and_repair_entries(root)?;
    let Some(entry) = next_entry_to_boot(&entries) else {
        return Ok(None);
    };
    let BootEntryStatus::Counted { left, done } = entry.status else {
        return Ok(None);
    };
    let status = BootEntryStatus::Counted {
        left: left - 1,
        done: done + 1,
    };
    let counted = BootEntry {
        status,
        ..entry.clone()
    };
    rename_entry(root, entry, &counted)?;
    Ok(Some(counted))
}

/// Simulates a boot from `own`: synchronises the boot partitions, and finishes a pending trial boot.
fn boot(own: &Path, other: &Path, new_version_works: bool) -> anyhow::Result<()> {
    let counted = count_boot(own)?;
    adopt_trial_results(own, other)?;
    copy(own, other)?;
    let entries = list_and_repair_entries(own)?;
    let on_trial = entries.iter().find(|entry| {
        counted
            .as_ref()
            .is_some_and(|counted| counted.number == entry.number)
            && entry.status != BootEntryStatus::Good
    });
    match on_trial {
        Some(entry) if new_version_works => mark_entry_good(own, entry)?,
        Some(entry) => rename_entry(own, entry, &entry.marked_failed())?,
        None => {}
    }
    copy(own, other)
}

#[test]
fn upgrade_on_two_disks_ends_with_the_same_version_on_both_after_any_power_cut() {
    for (works, trial_disk, next_disk) in (0..8).map(|n| (n & 1 == 0, n >> 1 & 1, n >> 2)) {
        for count in 0.. {
            let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let roots = [dirs[0].path(), dirs[1].path()];
            for root in roots {
                esp::tests::write_test_kernel_image(root, "usrhash=old");
            }
            esp::tests::write_test_kernel_image_at(roots[0], NEW_IMAGE, "usrhash=new");
            let target = BootTarget {
                extensions: None,
                image: NEW_IMAGE.to_owned(),
                version: Some("2.0.0".parse().unwrap()),
                arguments: None,
            };
            let entry =
                BootEntry::new_trial_entry(&[], target, GatewayAndPeerReachability::default());
            steps::record(count);
            let completed = (|| {
                copy(roots[0], roots[1])?;
                add_entry(roots[0], &entry)?;
                copy(roots[0], roots[1])?;
                boot(roots[trial_disk], roots[1 - trial_disk], works)
            })();
            steps::recorded();
            let case = format!("works: {works}, disks {trial_disk} and {next_disk}, step {count}");
            let entries = || roots.map(|root| list_and_repair_entries(root).unwrap());
            let is_good = |entry: &BootEntry| entry.status == BootEntryStatus::Good;
            let was_kept = entries().iter().flatten().any(is_good);
            for root in roots {
                assert!(
                    next_boot_usr_verity_hash(root).is_ok(),
                    "a disk does not boot: {case}"
                );
            }

            boot(roots[next_disk], roots[1 - next_disk], works).unwrap();
            let [first, second] = entries();
            assert_eq!(first, second, "{case}");
            assert!(!first.iter().any(BootEntry::is_on_trial), "{case}");
            let versions = roots.map(|root| next_boot_usr_verity_hash(root).unwrap());
            assert_eq!(versions[0], versions[1], "{case}");
            assert!(
                works || versions[0] == "old",
                "a failed version boots: {case}"
            );
            assert!(
                !was_kept || versions[0] == "new",
                "a kept version was lost: {case}"
            );
            if completed.is_ok() {
                assert!(count > 20 && was_kept == works, "{case}");
                break;
            }
        }
    }
}

#[test]
fn removed_version_and_replaced_kernel_image_are_copied_to_the_second_disk() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (first, second) = (dirs[0].path(), dirs[1].path());
    esp::tests::write_test_kernel_image_at(first, NEW_IMAGE, "usrhash=rebuilt");
    esp::tests::write_test_kernel_image_at(second, NEW_IMAGE, "usrhash=earlier");
    esp::tests::write_test_kernel_image(second, "usrhash=old");
    copy(first, second).unwrap();
    assert_eq!(
        esp::list_kernel_images(second),
        esp::list_kernel_images(first)
    );
}
