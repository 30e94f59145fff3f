//! What the boot loader is told to start: its entries, on its own partition (`machine_plan::starts`).
//!
//! Nothing on FAT is done in one step. So an entry is a new file, or gets a name as long as the one that it had, in the same place; and
//! where the power went in between, both names are there for the same bytes: then a third one takes their place.

pub mod esp;
pub mod signers;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::starts::{self, Proof, Start};

use crate::durable;

/// Below the partition.
const ENTRIES: &str = "loader/entries";

/// As earlier releases called theirs: this boot loader passes over them.
const EARLIER: &str = "machined-arguments";

/// All of ours. Where one is there by two names, it is written anew first.
pub fn all(root: &Path) -> anyhow::Result<Vec<Start>> {
    let mut there = list(root)?;
    while let Some(twice) = there.iter().find(|one| {
        there
            .iter()
            .filter(|other| other.number == one.number)
            .count()
            > 1
    }) {
        // What is not proven has to prove itself again.
        let mut anew = Start::next(&there, twice.what.clone(), twice.heard);
        if there
            .iter()
            .all(|one| one.number != twice.number || one.is_refused())
        {
            anew = anew.refused();
        }
        // Before the others go: what they have in common is free then, and would be given to it.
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
        listed => listed.with_context(|| format!("read {}", folder.display()))?,
    };
    let mut found = Vec::new();
    for file in listed.flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let text = std::fs::read(file.path()).with_context(|| format!("read {name}"))?;
        found.extend(Start::read(&name, &String::from_utf8_lossy(&text)));
    }
    found.sort_by_key(|start| start.number);
    Ok(found)
}

fn path(root: &Path, start: &Start) -> PathBuf {
    root.join(ENTRIES).join(start.name())
}

/// Writes a new one: from then on it is what starts.
pub fn add(root: &Path, start: &Start) -> anyhow::Result<()> {
    let path = path(root, start);
    durable::make_directories(&root.join(ENTRIES))
        .and_then(|()| durable::replace(&path, start.text().as_bytes(), 0o600))
        .with_context(|| format!("write the boot loader's entry {}", start.name()))
}

/// Gives one another name, by which the boot loader judges it.
pub fn rename(root: &Path, from: &Start, to: &Start) -> anyhow::Result<()> {
    if from.name() == to.name() {
        return Ok(());
    }
    durable::rename(&path(root, from), &path(root, to))
        .and_then(|()| durable::sync(&root.join(ENTRIES)))
        .with_context(|| format!("call the boot loader's entry {} {}", from.name(), to.name()))
}

/// Takes one away.
pub fn remove(root: &Path, start: &Start) -> anyhow::Result<()> {
    durable::remove(&path(root, start))
        .and_then(|()| durable::sync(&root.join(ENTRIES)))
        .with_context(|| format!("remove the boot loader's entry {}", start.name()))
}

/// Keeps one that has proved itself, and takes away what it makes useless.
pub fn keep(root: &Path, start: &Start) -> anyhow::Result<()> {
    let kept = start.kept();
    rename(root, start, &kept)?;
    let there = all(root)?;
    let proven = |one: &&Start| one.number == start.number && one.proof == Proof::Kept;
    ensure!(
        there.iter().any(|one| proven(&one)),
        "the boot loader's partition has not kept {}",
        kept.name()
    );
    for old in starts::outdated(&there, &kept) {
        remove(root, old)?;
    }
    Ok(())
}

/// What releases before this one have left there.
pub fn forget_earlier(root: &Path) -> anyhow::Result<()> {
    let folder = root.join(ENTRIES);
    for file in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
        if file.file_name().to_string_lossy().starts_with(EARLIER) {
            durable::remove(&file.path())
                .and_then(|()| durable::sync(&folder))
                .with_context(|| format!("remove {}", file.path().display()))?;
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

    /// What the boot loader would start now.
    fn starts(root: &Path) -> String {
        starts::first(&list(root).unwrap()).map_or_else(
            || "an image by itself".to_owned(),
            |start| start.what.image.clone(),
        )
    }

    #[test]
    fn whenever_the_power_goes_one_whole_system_starts() {
        use crate::durable::steps;
        // Another version is tried and kept, or refused.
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
                // Whoever goes on finds it as it is.
                let there = all(root).unwrap();
                assert!(
                    there.iter().any(|start| start.proof == Proof::Kept),
                    "after step {count}: {there:?}"
                );
                if ended.is_ok() {
                    assert!(count > 5, "it takes some steps");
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
        assert!(there[1].is_try(), "whether it was refused is not known");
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
