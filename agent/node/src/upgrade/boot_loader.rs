//! Reads and writes boot entries on the EFI system partition (see `machine_plan::starts`).
//!
//! FAT has no atomic operations. An entry is therefore either written as a new file, or renamed in
//! place to a name of the same length. A power failure during a rename can leave both names
//! pointing to the same data; a new entry then replaces both.

pub mod esp;
pub mod signers;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::starts::{self, Proof, Start};

use crate::durable;

/// The directory of the boot entries, relative to the partition's root.
const ENTRIES: &str = "loader/entries";

/// The file name prefix of the entries that earlier releases wrote. The current boot loader ignores
/// them.
const EARLIER: &str = "machined-arguments";

/// Lists machined's boot entries. An entry that exists under two names is first replaced by a new
/// entry.
pub fn all(root: &Path) -> anyhow::Result<Vec<Start>> {
    let mut there = list(root)?;
    while let Some(twice) = there.iter().find(|one| {
        there
            .iter()
            .filter(|other| other.number == one.number)
            .count()
            > 1
    }) {
        // The replacement has to pass a trial boot again.
        let mut anew = Start::next(&there, twice.what.clone(), twice.heard);
        if there
            .iter()
            .all(|one| one.number != twice.number || one.is_refused())
        {
            anew = anew.refused();
        }
        // Add the replacement before removing the duplicates. Removing one frees their shared
        // clusters, which the replacement could then be given.
        let both: Vec<_> = there
            .iter()
            .filter(|one| one.number == twice.number)
            .cloned()
            .collect();
        add(root, &anew)?;
        for one in both {
            remove(root, &one)?;
        }
        there = list(root)?;
    }
    Ok(there)
}

fn list(root: &Path) -> anyhow::Result<Vec<Start>> {
    let folder = root.join(ENTRIES);
    let listed = match std::fs::read_dir(&folder) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.with_context(|| format!("cannot read directory {}", folder.display()))?,
    };
    let mut found = Vec::new();
    for file in listed.flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let text = std::fs::read(file.path()).with_context(|| format!("cannot read boot entry {name}"))?;
        found.extend(Start::read(&name, &String::from_utf8_lossy(&text)));
    }
    found.sort_by_key(|start| start.number);
    Ok(found)
}

fn path(root: &Path, start: &Start) -> PathBuf {
    root.join(ENTRIES).join(start.name())
}

/// Writes a new boot entry, which becomes the default for the next boot.
pub fn add(root: &Path, start: &Start) -> anyhow::Result<()> {
    let path = path(root, start);
    durable::make_directories(&root.join(ENTRIES))
        .and_then(|()| durable::replace(&path, start.text().as_bytes(), 0o600))
        .with_context(|| format!("cannot write boot entry {}", start.name()))
}

/// Renames a boot entry. The boot loader reads the entry's state from its file name.
pub fn rename(root: &Path, from: &Start, to: &Start) -> anyhow::Result<()> {
    if from.name() == to.name() {
        return Ok(());
    }
    durable::rename(&path(root, from), &path(root, to))
        .and_then(|()| durable::sync(&root.join(ENTRIES)))
        .with_context(|| format!("cannot rename boot entry {} to {}", from.name(), to.name()))
}

/// Deletes a boot entry and syncs its directory.
pub fn remove(root: &Path, start: &Start) -> anyhow::Result<()> {
    durable::remove(&path(root, start))
        .and_then(|()| durable::sync(&root.join(ENTRIES)))
        .with_context(|| format!("cannot remove boot entry {}", start.name()))
}

/// Marks a boot entry as good after its trial boot, and removes the entries that it supersedes.
pub fn keep(root: &Path, start: &Start) -> anyhow::Result<()> {
    let kept = start.kept();
    rename(root, start, &kept)?;
    let there = all(root)?;
    let proven = |one: &&Start| one.number == start.number && one.proof == Proof::Kept;
    ensure!(
        there.iter().any(|one| proven(&one)),
        "boot entry {} is missing from the boot partition after it was renamed",
        kept.name()
    );
    for old in starts::outdated(&there, &kept) {
        remove(root, old)?;
    }
    Ok(())
}

/// Removes the boot entries that earlier releases wrote in their old format.
pub fn forget_earlier(root: &Path) -> anyhow::Result<()> {
    let folder = root.join(ENTRIES);
    for file in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
        if file.file_name().to_string_lossy().starts_with(EARLIER) {
            durable::remove(&file.path())
                .and_then(|()| durable::sync(&folder))
                .with_context(|| format!("cannot remove {}", file.path().display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use machine_plan::starts::{Heard, What};

    use super::*;

    fn what(image: &str) -> What {
        What {
            image: image.to_owned(),
            version: None,
            arguments: None,
        }
    }

    /// Returns the image that the boot loader would boot now.
    fn starts(root: &Path) -> String {
        starts::first(&list(root).unwrap()).map_or_else(
            || "an image without a boot entry".to_owned(),
            |start| start.what.image.clone(),
        )
    }

    #[test]
    fn whenever_the_power_goes_one_whole_system_starts() {
        use crate::durable::steps;
        // Add a trial entry for a new version, then mark it as good or as failed.
        for good in [true, false] {
            for count in 0.. {
                let root = tempfile::tempdir().unwrap();
                let root = root.path();
                let old = Start::next(&[], what("old"), Heard::default()).kept();
                add(root, &old).unwrap();
                steps::record(count);
                let ended = (|| {
                    let new = Start::next(&all(root)?, what("new"), Heard::default());
                    add(root, &new)?;
                    if good {
                        keep(root, &new)
                    } else {
                        rename(root, &new, &new.refused())
                    }
                })();
                steps::recorded();
                let now = starts(root);
                assert!(
                    ["old", "new"].contains(&now.as_str()),
                    "after step {count}: {now}"
                );
                // An entry that is marked as good must remain after every step.
                let there = all(root).unwrap();
                assert!(
                    there.iter().any(|start| start.proof == Proof::Kept),
                    "after step {count}: {there:?}"
                );
                if ended.is_ok() {
                    assert!(count > 5, "the change must take more than five disk steps");
                    assert_eq!(now, if good { "new" } else { "old" });
                    break;
                }
            }
        }
    }

    #[test]
    fn one_that_is_there_by_two_names_is_written_anew() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        add(
            root,
            &Start::next(&[], what("old"), Heard::default()).kept(),
        )
        .unwrap();
        let new = Start::next(&all(root).unwrap(), what("new"), Heard::default());
        add(root, &new).unwrap();
        add(root, &new.refused()).unwrap();
        let there = all(root).unwrap();
        let numbers: Vec<_> = there.iter().map(|start| start.number).collect();
        assert_eq!(numbers, [1, 3]);
        assert!(there[1].is_try(), "the entry must be on trial again, because it is unknown whether it failed");
        durable::replace(
            &root.join(ENTRIES).join("machined-arguments+2.conf"),
            b"efi /x",
            0o600,
        )
        .unwrap();
        forget_earlier(root).unwrap();
        assert_eq!(std::fs::read_dir(root.join(ENTRIES)).unwrap().count(), 2);
    }
}
