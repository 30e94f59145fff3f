//! Reads and writes boot entries on the EFI system partition (see `machine_plan::upgrade::boot_entries`).
//!
//! FAT has no atomic operations. An entry is therefore either written as a new file, or renamed in
//! place to a name of the same length. A power failure during a rename can leave both names
//! pointing to the same data; a new entry then replaces both.

pub mod esp;
pub mod mirror;
pub mod partitions;
pub mod signers;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootEntryStatus, ENTRIES_DIR};

use crate::durable;

/// The file name prefix of the entries that earlier releases wrote. The current boot loader ignores
/// them.
const LEGACY_ENTRY_PREFIX: &str = "machined-arguments";

/// Lists machined's boot entries. An entry that exists under two names is first replaced by a new
/// entry.
pub fn list_and_repair_entries(root: &Path) -> anyhow::Result<Vec<BootEntry>> {
    let mut entries = read_entries(root)?;
    while let Some(duplicate) = entries.iter().find(|candidate| {
        entries
            .iter()
            .filter(|other| other.number == candidate.number)
            .count()
            > 1
    }) {
        // The replacement has to pass a trial boot again.
        let mut replacement = BootEntry::new_trial_entry(
            &entries,
            duplicate.target.clone(),
            duplicate.reachable_peers,
        );
        if entries
            .iter()
            .all(|candidate| candidate.number != duplicate.number || candidate.has_failed())
        {
            replacement = replacement.marked_failed();
        }
        // Add the replacement before removing the duplicates. Removing one frees their shared
        // clusters, which the replacement could then be given.
        let duplicates: Vec<_> = entries
            .iter()
            .filter(|candidate| candidate.number == duplicate.number)
            .cloned()
            .collect();
        add_entry(root, &replacement)?;
        for candidate in duplicates {
            remove_entry(root, &candidate)?;
        }
        entries = read_entries(root)?;
    }
    Ok(entries)
}

fn read_entries(root: &Path) -> anyhow::Result<Vec<BootEntry>> {
    let dir = root.join(ENTRIES_DIR);
    let listed = match std::fs::read_dir(&dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.with_context(|| format!("cannot read directory {}", dir.display()))?,
    };
    let mut found = Vec::new();
    for file in listed.flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let text =
            std::fs::read(file.path()).with_context(|| format!("cannot read boot entry {name}"))?;
        found.extend(BootEntry::parse(&name, &String::from_utf8_lossy(&text)));
    }
    found.sort_by_key(|entry| entry.number);
    Ok(found)
}

fn path(root: &Path, entry: &BootEntry) -> PathBuf {
    root.join(ENTRIES_DIR).join(entry.file_name())
}

/// Writes a new boot entry, which becomes the default for the next boot.
pub fn add_entry(root: &Path, entry: &BootEntry) -> anyhow::Result<()> {
    let path = path(root, entry);
    durable::make_directories(&root.join(ENTRIES_DIR))
        .and_then(|()| durable::write_atomically(&path, entry.file_contents().as_bytes(), 0o600))
        .with_context(|| format!("cannot write boot entry {}", entry.file_name()))
}

/// Renames a boot entry. The boot loader reads the entry's state from its file name.
pub fn rename_entry(root: &Path, from: &BootEntry, to: &BootEntry) -> anyhow::Result<()> {
    if from.file_name() == to.file_name() {
        return Ok(());
    }
    durable::rename_without_sync(&path(root, from), &path(root, to))
        .and_then(|()| durable::sync(&root.join(ENTRIES_DIR)))
        .with_context(|| {
            format!(
                "cannot rename boot entry {} to {}",
                from.file_name(),
                to.file_name()
            )
        })
}

/// Deletes a boot entry and syncs its directory.
pub fn remove_entry(root: &Path, entry: &BootEntry) -> anyhow::Result<()> {
    durable::remove_without_sync(&path(root, entry))
        .and_then(|()| durable::sync(&root.join(ENTRIES_DIR)))
        .with_context(|| format!("cannot remove boot entry {}", entry.file_name()))
}

/// Marks a boot entry as good after its trial boot, and removes the entries that it supersedes.
pub fn mark_entry_good(root: &Path, entry: &BootEntry) -> anyhow::Result<()> {
    let confirmed = entry.marked_good();
    rename_entry(root, entry, &confirmed)?;
    let entries = list_and_repair_entries(root)?;
    let is_confirmed = |candidate: &&BootEntry| {
        candidate.number == entry.number && candidate.status == BootEntryStatus::Good
    };
    ensure!(
        entries.iter().any(|candidate| is_confirmed(&candidate)),
        "boot entry {} is missing from the boot partition after it was renamed",
        confirmed.file_name()
    );
    for old in boot_entries::superseded_entries(&entries, &confirmed) {
        remove_entry(root, old)?;
    }
    Ok(())
}

/// Removes the boot entries that earlier releases wrote in their old format.
pub fn remove_legacy_entries(root: &Path) -> anyhow::Result<()> {
    let dir = root.join(ENTRIES_DIR);
    for file in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
        if file
            .file_name()
            .to_string_lossy()
            .starts_with(LEGACY_ENTRY_PREFIX)
        {
            durable::remove_without_sync(&file.path())
                .and_then(|()| durable::sync(&dir))
                .with_context(|| format!("cannot remove {}", file.path().display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use machine_plan::health::snapshot::GatewayAndPeerReachability;
    use machine_plan::upgrade::boot_entries::BootTarget;

    use super::*;

    fn boot_target(image: &str) -> BootTarget {
        BootTarget {
            extensions: None,
            image: image.to_owned(),
            version: None,
            arguments: None,
        }
    }

    /// Returns the image that the boot loader would boot now.
    fn next_boot_image(root: &Path) -> String {
        boot_entries::next_entry_to_boot(&read_entries(root).unwrap()).map_or_else(
            || "an image without a boot entry".to_owned(),
            |entry| entry.target.image.clone(),
        )
    }

    #[test]
    fn power_loss_while_changing_boot_entries_leaves_a_bootable_system() {
        use crate::durable::steps;
        // Add a trial entry for a new version, then mark it as good or as failed.
        for good in [true, false] {
            for count in 0.. {
                let root = tempfile::tempdir().unwrap();
                let root = root.path();
                let old = BootEntry::new_trial_entry(
                    &[],
                    boot_target("old"),
                    GatewayAndPeerReachability::default(),
                )
                .marked_good();
                add_entry(root, &old).unwrap();
                steps::record(count);
                let result = (|| {
                    let new = BootEntry::new_trial_entry(
                        &list_and_repair_entries(root)?,
                        boot_target("new"),
                        GatewayAndPeerReachability::default(),
                    );
                    add_entry(root, &new)?;
                    if good {
                        mark_entry_good(root, &new)
                    } else {
                        rename_entry(root, &new, &new.marked_failed())
                    }
                })();
                steps::recorded();
                let now = next_boot_image(root);
                assert!(
                    ["old", "new"].contains(&now.as_str()),
                    "after step {count}: {now}"
                );
                // An entry that is marked as good must remain after every step.
                let entries = list_and_repair_entries(root).unwrap();
                assert!(
                    entries
                        .iter()
                        .any(|entry| entry.status == BootEntryStatus::Good),
                    "after step {count}: {entries:?}"
                );
                if result.is_ok() {
                    assert!(count > 5, "the change must take more than five disk steps");
                    assert_eq!(now, if good { "new" } else { "old" });
                    break;
                }
            }
        }
    }

    #[test]
    fn boot_entry_stored_under_two_names_is_recreated_as_a_trial_entry() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        add_entry(
            root,
            &BootEntry::new_trial_entry(
                &[],
                boot_target("old"),
                GatewayAndPeerReachability::default(),
            )
            .marked_good(),
        )
        .unwrap();
        let new = BootEntry::new_trial_entry(
            &list_and_repair_entries(root).unwrap(),
            boot_target("new"),
            GatewayAndPeerReachability::default(),
        );
        add_entry(root, &new).unwrap();
        add_entry(root, &new.marked_failed()).unwrap();
        let entries = list_and_repair_entries(root).unwrap();
        let numbers: Vec<_> = entries.iter().map(|entry| entry.number).collect();
        assert_eq!(numbers, [1, 3]);
        assert!(
            entries[1].is_on_trial(),
            "the entry must be on trial again, because it is unknown whether it failed"
        );
        durable::write_atomically(
            &root.join(ENTRIES_DIR).join("machined-arguments+2.conf"),
            b"efi /x",
            0o600,
        )
        .unwrap();
        remove_legacy_entries(root).unwrap();
        assert_eq!(
            std::fs::read_dir(root.join(ENTRIES_DIR)).unwrap().count(),
            2
        );
    }
}
