//! Copies the OS slots and the EFI system partition from one disk of a mirror to the other.
//!
//! The target is unbootable until the last step, so an interrupted copy can start over.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_plan::storage::layout::ESP_NAME;

use crate::storage::disks::boot_block::{BOOT_BLOCK_SIZE, clear_boot_block};
use crate::storage::disks::table::{self, PartitionEntry};
use crate::storage::disks::{drop_page_cache, register_partitions};

const CHUNK_SIZE: usize = 1 << 20;

/// The offset of the number of data blocks in a dm-verity superblock, and the size of those blocks.
const VERITY_BLOCK_COUNT_OFFSET: u64 = 72;
const VERITY_BLOCK_SIZE: u64 = 4096;

/// A copy of the OS that lacks only the target's boot block.
#[must_use = "the target does not boot until `make_bootable` is called"]
pub(crate) struct OsCopyWithoutBootBlock {
    source_esp: PartitionEntry,
    target_esp: PartitionEntry,
}

impl OsCopyWithoutBootBlock {
    /// Copies the boot block.
    pub fn make_bootable(self) -> anyhow::Result<()> {
        let range = 0..BOOT_BLOCK_SIZE as u64;
        copy_range(&self.source_esp.node, &self.target_esp.node, range)
    }
}

/// Copies everything but the boot block, and gives the target's partitions the source's names. The
/// source's EFI system partition must not be mounted.
pub(crate) async fn copy_os(
    source: &Path,
    target: &Path,
) -> anyhow::Result<OsCopyWithoutBootBlock> {
    let (from, to) = (
        table::read_partitions(source).await?,
        table::read_partitions(target).await?,
    );
    let extent = |entry: &PartitionEntry| (entry.start, entry.size);
    ensure!(
        from.iter().map(extent).eq(to.iter().map(extent)),
        "the partitions of {} differ from those of {}",
        target.display(),
        source.display()
    );
    let pairs = || from.iter().zip(&to);
    let (source_esp, target_esp) = pairs()
        .find(|(entry, _)| entry.name == ESP_NAME)
        .with_context(|| format!("disk {} has no boot partition", source.display()))?;
    clear_boot_block(&target_esp.node, 0, &[])?;
    for (entry, copy) in pairs() {
        let range = used_range(entry, &from);
        let (from, to) = (entry.node.clone(), copy.node.clone());
        tokio::task::spawn_blocking(move || copy_range(&from, &to, range)).await??;
    }
    // The initrd finds a slot by its UUID, so a slot gets its UUID only when it is complete.
    for (entry, copy) in pairs() {
        let uuid = Some(entry.uuid.as_str()).filter(|_| entry.name.starts_with("usr-"));
        if entry.name != copy.name || uuid.is_some_and(|uuid| uuid != copy.uuid) {
            copy.set_name_and_uuid(target, &entry.name, uuid).await?;
        }
    }
    register_partitions(target).await?;
    Ok(OsCopyWithoutBootBlock {
        source_esp: source_esp.clone(),
        target_esp: target_esp.clone(),
    })
}

/// Returns the bytes of a partition that belong to the OS. md copies the volumes.
fn used_range(entry: &PartitionEntry, all: &[PartitionEntry]) -> Range<u64> {
    if entry.name == ESP_NAME {
        return BOOT_BLOCK_SIZE as u64..entry.size;
    }
    let Some(version) = entry.name.strip_prefix("usr-") else {
        return 0..0;
    };
    let image_bytes = || {
        let name = format!("usr-verity-{version}");
        let tree = File::open(&all.iter().find(|tree| tree.name == name)?.node).ok()?;
        let mut blocks = [0; 8];
        tree.read_exact_at(&mut blocks, VERITY_BLOCK_COUNT_OFFSET)
            .ok()?;
        u64::from_le_bytes(blocks).checked_mul(VERITY_BLOCK_SIZE)
    };
    let bytes = image_bytes().filter(|bytes| (1..=entry.size).contains(bytes));
    0..bytes.unwrap_or(entry.size)
}

/// Writes the chunks of `range` that differ, and reads them back from the disk. Blocks the thread.
fn copy_range(from: &Path, to: &Path, range: Range<u64>) -> anyhow::Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    let drop_caches = || drop_page_cache(from).and_then(|()| drop_page_cache(to));
    let copy = || {
        drop_caches()?;
        let source = File::open(from)?;
        let target = OpenOptions::new().read(true).write(true).open(to)?;
        let (mut wanted, mut found) = (vec![0; CHUNK_SIZE], vec![0; CHUNK_SIZE]);
        let mut differs = |at: u64, repair: bool| {
            let length = usize::try_from(range.end - at).map_or(CHUNK_SIZE, |n| n.min(CHUNK_SIZE));
            let (wanted, found) = (&mut wanted[..length], &mut found[..length]);
            source.read_exact_at(wanted, at)?;
            // Writing to an unreadable sector makes the disk remap it.
            let differs = target.read_exact_at(found, at).is_err() || wanted != found;
            if differs && repair {
                target.write_all_at(wanted, at)?;
            }
            anyhow::Ok(differs)
        };
        let mut written = Vec::new();
        for at in range.clone().step_by(CHUNK_SIZE) {
            if differs(at, true)? {
                written.push(at);
            }
        }
        target.sync_all()?;
        drop_page_cache(to)?;
        for at in written {
            ensure!(
                !differs(at, false)?,
                "the data read back differs from the data that was written"
            );
        }
        drop_caches()
    };
    copy().with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests;
