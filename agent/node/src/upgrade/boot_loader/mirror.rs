//! Keeps the boot entries and kernel images of a mirror's two boot partitions equal
//! (see `machine_plan::upgrade::mirrored_boot_entries`).

use std::path::Path;

use anyhow::{Context, ensure};
use machine_plan::upgrade::boot_entries::next_entry_to_boot;
use machine_plan::upgrade::mirrored_boot_entries::{self as plan, BootEntryChange};

use super::esp::{self, MountedEsp};
use super::{add_entry, list_and_repair_entries, remove_entry, rename_entry};
use crate::durable;
use crate::storage::disks::drop_page_cache;

/// Makes `target` boot the same system as `source`.
pub fn copy_boot_partition(source: &MountedEsp, target: &MountedEsp) -> anyhow::Result<()> {
    let (from, to) = (source.mount_point(), target.mount_point());
    target.run_with_buffered_writes(|| copy_missing_images(from, to))?;
    copy_entries_and_remove_old_images(from, to)
}

/// Reads all boot entries and kernel images. After a failed copy, this tells a faulty source from a
/// faulty target.
pub fn check_readable(root: &Path) -> anyhow::Result<()> {
    list_and_repair_entries(root)?;
    for image in esp::list_kernel_images(root) {
        std::fs::read(root.join(&image.path))
            .with_context(|| format!("cannot read kernel image {}", image.path))?;
    }
    Ok(())
}

fn copy_missing_images(source: &Path, target: &Path) -> anyhow::Result<()> {
    let existing = esp::list_kernel_images(target);
    for image in esp::list_kernel_images(source) {
        let (from, to) = (source.join(&image.path), target.join(&image.path));
        let length = |path: &Path| path.metadata().map(|metadata| metadata.len()).ok();
        if existing.contains(&image) && length(&from) == length(&to) {
            continue;
        }
        let copy = || {
            let bytes = std::fs::read(&from)?;
            durable::make_directories(to.parent().unwrap_or(target))?;
            durable::write_atomically(&to, &bytes, 0o600)?;
            drop_page_cache(&to)?;
            ensure!(
                std::fs::read(&to)? == bytes,
                "the data read back differs from the data that was written"
            );
            anyhow::Ok(())
        };
        copy().with_context(|| format!("cannot copy kernel image {}", image.path))?;
    }
    Ok(())
}

fn copy_entries_and_remove_old_images(source: &Path, target: &Path) -> anyhow::Result<()> {
    let (wanted, existing) = (
        list_and_repair_entries(source)?,
        list_and_repair_entries(target)?,
    );
    apply_changes(target, &plan::plan_entry_copy(&wanted, &existing))?;
    for image in esp::list_kernel_images(target) {
        let path = target.join(&image.path);
        if !source.join(&image.path).try_exists()? {
            durable::remove_without_sync(&path)
                .and_then(|()| durable::sync(path.parent().unwrap_or(target)))
                .with_context(|| format!("cannot remove kernel image {}", image.path))?;
        }
    }
    Ok(())
}

/// Gives the boot partition at `own` the trial results that only `other` has. Returns whether
/// anything changed.
pub fn adopt_trial_results(own: &Path, other: &Path) -> anyhow::Result<bool> {
    let (entries, theirs) = (
        list_and_repair_entries(own)?,
        list_and_repair_entries(other)?,
    );
    let changes = plan::adopt_trial_results(&entries, &theirs);
    apply_changes(own, &changes)?;
    Ok(!changes.is_empty())
}

fn apply_changes(root: &Path, changes: &[BootEntryChange]) -> anyhow::Result<()> {
    changes.iter().try_for_each(|change| match change {
        BootEntryChange::Add(entry) => add_entry(root, entry),
        BootEntryChange::Rename { from, to } => rename_entry(root, from, to),
        BootEntryChange::Remove(entry) => remove_entry(root, entry),
    })
}

/// Returns the dm-verity root hash of the system that the boot partition at `root` boots next.
pub fn next_boot_usr_verity_hash(root: &Path) -> anyhow::Result<String> {
    let entries = list_and_repair_entries(root)?;
    let is_next = |image: &esp::KernelImage| match next_entry_to_boot(&entries) {
        Some(entry) => image.path == entry.target.image,
        None => image.path.starts_with(esp::AUTO_DISCOVERED_KERNEL_DIR),
    };
    let image = esp::list_kernel_images(root).into_iter().find(is_next);
    let hash = image.and_then(|image| esp::usr_hash(&image.arguments).map(str::to_owned));
    hash.context("the boot partition has no kernel image for its newest boot entry")
}

#[cfg(test)]
mod tests;
