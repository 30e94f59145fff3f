//! Copies the OS slots and the EFI system partition from one disk of a mirror to the other.
//!
//! The target is unbootable until the last step, so an interrupted copy can start over.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use machine_plan::storage::layout::ESP_NAME;

use super::free_space::FreeSpace;
use super::slots::{OsSlot, first_intact};
use crate::storage::disks::boot_block::{BOOT_BLOCK_SIZE, clear_boot_block};
use crate::storage::disks::table::{self, PartitionEntry};
use crate::storage::disks::{drop_page_cache, register_partitions};

const CHUNK_SIZE: usize = 1 << 20;

/// The context of an error that is the fault of the disk that is read, not of the target.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}", .0.display())]
pub(super) struct DamagedSource(PathBuf);

impl DamagedSource {
    pub fn new(device: &Path) -> Self {
        Self(device.to_owned())
    }
}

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
        copy_range(
            &self.source_esp.node,
            &self.target_esp.node,
            range,
            &FreeSpace::default(),
        )
    }
}

/// Copies everything but the boot block, and gives the target's partitions the source's names. The
/// source's EFI system partition must not be mounted.
pub(crate) async fn copy_os(
    source: &Path,
    target: &Path,
) -> anyhow::Result<OsCopyWithoutBootBlock> {
    let (from, to) = (
        table::read_partitions(source)
            .await
            .with_context(|| DamagedSource::new(source))?,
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
    let slots = choose_slot_sources(&from, &to).await?;
    let os = copy_esp(source_esp, target_esp).await?;
    for (intact, slot) in &slots {
        copy_slot(intact, slot).await?;
    }
    // The initrd finds a slot by its UUID, so a slot gets its UUID only when it is complete.
    for (entry, copy) in pairs() {
        let uuid = Some(entry.uuid.as_str()).filter(|_| entry.name.starts_with("usr-"));
        if entry.name != copy.name || uuid.is_some_and(|uuid| uuid != copy.uuid) {
            copy.set_name_and_uuid(target, &entry.name, uuid).await?;
        }
    }
    register_partitions(target).await?;
    Ok(os)
}

/// Returns an intact copy for each of the target's slots that must be written. A damaged slot is
/// never copied. Without an intact copy, an inactive slot is skipped, and the scrub reports it.
async fn choose_slot_sources(
    from: &[PartitionEntry],
    to: &[PartitionEntry],
) -> anyhow::Result<Vec<(OsSlot, OsSlot)>> {
    let mut chosen = Vec::new();
    for (from, to) in from.windows(2).zip(to.windows(2)) {
        let Some(source) = OsSlot::from_partitions(from) else {
            continue;
        };
        let target = source.on_devices(&to[0].node, &to[1].node);
        let mut copies = vec![source.clone(), target.clone()];
        copies.extend(source.running_copy());
        match first_intact(copies).await? {
            Some(intact) if intact == target => {}
            Some(intact) => chosen.push((intact, target)),
            None if source.is_running() => {
                let error = anyhow!("OS {} does not match its hash", source.version);
                return Err(error.context(DamagedSource::new(&source.data)));
            }
            None => tracing::warn!("not copying the damaged inactive OS {}", source.version),
        }
    }
    Ok(chosen)
}

/// Copies the used parts of an intact slot.
pub(super) async fn copy_slot(from: &OsSlot, to: &OsSlot) -> anyhow::Result<()> {
    let (from, to) = (from.clone(), to.clone());
    tokio::task::spawn_blocking(move || {
        let [data, tree] = from
            .used_bytes()
            .with_context(|| DamagedSource::new(&from.tree))?;
        copy_range(&from.data, &to.data, 0..data, &FreeSpace::default())?;
        copy_range(&from.tree, &to.tree, 0..tree, &FreeSpace::default())
    })
    .await?
}

/// Checks that the used parts of a boot partition are readable, and returns the other parts.
pub(super) async fn check_esp(esp: &PartitionEntry) -> anyhow::Result<FreeSpace> {
    let (node, size) = (esp.node.clone(), esp.size);
    let checked = tokio::task::spawn_blocking(move || {
        drop_page_cache(&node)?;
        let device = File::open(&node)?;
        let free = FreeSpace::read(&device)?;
        free.check_used_space(&device, size)?;
        anyhow::Ok(free)
    });
    checked
        .await?
        .with_context(|| DamagedSource::new(&esp.node))
}

/// Copies a boot partition except for its boot block. An unreadable source leaves the target unchanged.
pub(super) async fn copy_esp(
    source: &PartitionEntry,
    target: &PartitionEntry,
) -> anyhow::Result<OsCopyWithoutBootBlock> {
    let free = check_esp(source).await?;
    clear_boot_block(&target.node, 0, &[])?;
    let (from, to) = (source.node.clone(), target.node.clone());
    let range = BOOT_BLOCK_SIZE as u64..source.size;
    tokio::task::spawn_blocking(move || copy_range(&from, &to, range, &free)).await??;
    Ok(OsCopyWithoutBootBlock {
        source_esp: source.clone(),
        target_esp: target.clone(),
    })
}

/// Writes the chunks of `range` that differ, and reads them back from the disk. Blocks the thread.
fn copy_range(from: &Path, to: &Path, range: Range<u64>, free: &FreeSpace) -> anyhow::Result<()> {
    let drop_caches = || drop_page_cache(from).and_then(|()| drop_page_cache(to));
    let copy = || {
        drop_caches()?;
        let source = File::open(from)?;
        let target = OpenOptions::new().read(true).write(true).open(to)?;
        let (mut wanted, mut found) = (vec![0; CHUNK_SIZE], vec![0; CHUNK_SIZE]);
        let mut differs = |at: u64, repair: bool| {
            let length = usize::try_from(range.end - at).map_or(CHUNK_SIZE, |n| n.min(CHUNK_SIZE));
            let (wanted, found) = (&mut wanted[..length], &mut found[..length]);
            free.read_chunk(&source, wanted, at)
                .with_context(|| DamagedSource::new(from))?;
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
