//! Checks and repairs the boot partitions and OS slots, which md does not mirror.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;

use anyhow::{Context, ensure};
use machine_plan::storage::layout::ESP_NAME;
use rustix::fs::OFlags;

use super::Damage;
use crate::storage::disks::table::{self, PartitionEntry};
use crate::storage::mirror::copy;
use crate::storage::mirror::slots::{OsSlot, first_intact};
use crate::storage::system_disks::{self, SystemDisksLock};

/// Checks the current disks under the lock that upgrades and rebuilds take.
pub(super) async fn check_and_repair() -> anyhow::Result<Vec<Damage>> {
    let _lock = SystemDisksLock::try_acquire()?
        .context("an upgrade or a rebuild is writing to the system disks")?;
    let (mut slots, mut esps, mut found) = (Vec::new(), Vec::new(), Vec::new());
    let disks = system_disks::list()?;
    for disk in disks.iter().map(|one| one.disk.as_path()) {
        match table::read_partitions(disk).await {
            Ok(entries) => {
                let own = entries.windows(2).filter_map(OsSlot::from_partitions);
                slots.extend(own.map(|slot| (disk, slot)));
                let esp = entries.into_iter().find(|entry| entry.name == ESP_NAME);
                esps.extend(esp.map(|esp| (disk, esp)));
            }
            Err(error) => found.push(Damage::new(disk, "the partition table", Err(error))),
        }
    }
    for (disk, slot) in &slots {
        if !slot.is_intact().await? {
            let all = slots.iter().map(|(_, other)| other.clone());
            let others = all.filter(|other| other != slot && other.root_hash == slot.root_hash);
            let repair = repair_slot(slot, others.chain(slot.running_copy()).collect()).await;
            found.push(Damage::new(disk, &format!("OS {}", slot.version), repair));
        }
    }
    for (disk, esp) in &esps {
        if copy::check_esp(esp).await.is_err() {
            let other = esps.iter().map(|(_, one)| one).find(|one| *one != esp);
            let repair = repair_esp(esp, other).await;
            found.push(Damage::new(disk, "the boot partition", repair));
        }
    }
    Ok(found)
}

async fn repair_slot(damaged: &OsSlot, copies: Vec<OsSlot>) -> anyhow::Result<()> {
    let source = first_intact(copies)
        .await?
        .context("no other copy is intact")?;
    copy::copy_slot(&source, damaged).await?;
    ensure!(
        damaged.is_intact().await?,
        "the slot is still damaged after it was rewritten"
    );
    Ok(())
}

/// Replaces the whole partition, because the two file systems may use different clusters for a file.
/// If the power fails meanwhile, the next boot finds the partition unusable and rebuilds the disk.
async fn repair_esp(
    damaged: &PartitionEntry,
    other: Option<&PartitionEntry>,
) -> anyhow::Result<()> {
    let source = other.context("the mirror has no other disk")?;
    // `O_EXCL` fails if a partition is mounted, and prevents mounts while the file is open.
    let claim = |esp: &PartitionEntry| {
        let exclusive = OFlags::EXCL.bits().cast_signed();
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(exclusive)
            .open(&esp.node);
        file.with_context(|| format!("cannot get exclusive access to {}", esp.node.display()))
    };
    let _claims = (claim(source)?, claim(damaged)?);
    copy::copy_esp(source, damaged).await?.make_bootable()
}
