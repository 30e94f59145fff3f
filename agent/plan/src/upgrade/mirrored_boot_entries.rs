//! Keeps the boot entries of a mirror's two disks equal.
//!
//! Every change is made on one disk and then copied to the other, and the power can fail in
//! between. The firmware may then boot either disk. At each boot, the booted disk therefore first
//! [adopts](adopt_trial_results) the other disk's trial results, and is then
//! [copied](plan_entry_copy) to the other disk.

use crate::upgrade::boot_entries::{BootEntry, BootEntryStatus};

/// The addition, renaming or removal of a boot entry on a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootEntryChange {
    Add(BootEntry),
    /// Changes an entry's status, which is part of its file name.
    Rename {
        from: BootEntry,
        to: BootEntry,
    },
    Remove(BootEntry),
}

fn find_same_entry<'a>(entries: &'a [BootEntry], wanted: &BootEntry) -> Option<&'a BootEntry> {
    let mut entries = entries.iter();
    entries.find(|entry| (entry.number, &entry.target) == (wanted.number, &wanted.target))
}

/// Returns the changes that give `own` the trial results that only `other` has. An entry that is
/// good on either disk is good. Otherwise, an entry that failed on either disk has failed.
pub fn adopt_trial_results(own: &[BootEntry], other: &[BootEntry]) -> Vec<BootEntryChange> {
    let adopt = |entry: &BootEntry| {
        let theirs = find_same_entry(other, entry)?;
        let decided =
            theirs.status == BootEntryStatus::Good || (theirs.has_failed() && entry.is_on_trial());
        (decided && theirs.status != entry.status).then(|| BootEntryChange::Rename {
            from: entry.clone(),
            to: theirs.clone(),
        })
    };
    own.iter().filter_map(adopt).collect()
}

/// Returns the changes that make `target` equal to `source`. Entries are added before obsolete ones
/// are removed, so that the disk has a working entry after every step.
pub fn plan_entry_copy(source: &[BootEntry], target: &[BootEntry]) -> Vec<BootEntryChange> {
    let obsolete = target
        .iter()
        .filter(|entry| find_same_entry(source, entry).is_none());
    let (conflicting, obsolete): (Vec<_>, Vec<_>) =
        obsolete.partition(|entry| source.iter().any(|new| new.number == entry.number));
    let updates = source
        .iter()
        .filter_map(|entry| match find_same_entry(target, entry) {
            None => Some(BootEntryChange::Add(entry.clone())),
            Some(old) => (old.status != entry.status).then(|| BootEntryChange::Rename {
                from: old.clone(),
                to: entry.clone(),
            }),
        });
    let remove = |entry: &BootEntry| BootEntryChange::Remove(entry.clone());
    let first = conflicting.into_iter().map(remove);
    first
        .chain(updates)
        .chain(obsolete.into_iter().map(remove))
        .collect()
}
