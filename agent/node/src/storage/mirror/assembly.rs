//! Finds the disks of a mirror and starts its arrays.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::storage::disks::Disk;
use machine_plan::storage::layout::SystemVolume;
use machine_plan::storage::mirror::MirrorId;
use machine_plan::storage::mirror::assembly::{
    RaidAssemblyPlan, has_all_expected_disks, record_from_attached_disks,
};
use machine_plan::storage::mirror::record::MirrorRecord;
use machine_plan::storage::mirror::superblock::DiskWithSuperblocks;

use super::record;
use crate::boot;
use crate::storage::{disks, raid};

/// How long to wait for a disk before the arrays start without it. Disks behind RAID adapters
/// appear late.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The attached disks, and the firmware's record of the mirror that is to be started.
pub(crate) struct DiscoveredMirrorDisks {
    pub disks: Vec<DiskWithSuperblocks>,
    pub record: MirrorRecord,
}

impl DiscoveredMirrorDisks {
    /// Lists the disks now. `known` is any disk of the mirror, and comes first in the list.
    pub async fn list(known: &Path) -> anyhow::Result<Self> {
        let mut all = disks::list_disks_without_probing().await?;
        let path = known.display().to_string();
        let is_known = |disk: &Disk| disk.path == path || disk.other_paths.contains(&path);
        all.sort_by_key(|disk| !is_known(disk));
        let mirror = all
            .first()
            .filter(|disk| is_known(disk))
            .and_then(MirrorId::from_disk)
            .with_context(|| format!("cannot find the etcd and state partitions on {path}"))?;
        let disks = inspect_disks(all, &mirror).await;
        let mut record = record::load(&mirror);
        if record.disks.is_empty() && has_all_expected_disks(&disks, &record) {
            record = record_from_attached_disks(&disks, &record);
        }
        Ok(Self { disks, record })
    }

    /// Lists the disks once all that are expected have appeared, or the wait has timed out.
    pub async fn wait_for_disks(known: &Path) -> anyhow::Result<Self> {
        let (started, mut announced) = (Instant::now(), false);
        loop {
            let found = Self::list(known).await?;
            if has_all_expected_disks(&found.disks, &found.record)
                || started.elapsed() >= DISK_WAIT_TIMEOUT
            {
                return Ok(found);
            }
            if !std::mem::replace(&mut announced, true) {
                let seconds = DISK_WAIT_TIMEOUT.as_secs();
                boot::write_to_consoles(&format!(
                    "machined: waiting up to {seconds} s for the second system disk"
                ));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Starts both arrays. The record is stored first, so that a disk that is left out is known to
    /// be outdated before the first write.
    pub async fn start_arrays(&self, plan: &RaidAssemblyPlan) -> anyhow::Result<()> {
        raid::stop_arrays().await?;
        record::store(&plan.updated_record(&self.record));
        for volume in SystemVolume::ALL {
            let partition = |disk: &Disk| Some(volume.partition_on(disk)?.path.clone());
            let mut members: Vec<_> = plan.members(volume).iter().filter_map(partition).collect();
            if let Some(partial) = plan.resumed.get(&volume).and_then(partition) {
                members.push(partial);
                let Err(error) = raid::assemble(volume, &members).await else {
                    continue;
                };
                tracing::warn!("cannot resume the rebuild, which will start over: {error:#}");
                raid::stop_array(volume).await?;
                members.pop();
            }
            raid::assemble(volume, &members).await?;
        }
        Ok(())
    }
}

/// Reads the superblocks of the disks that belong to the mirror. Other disks are not opened.
pub(super) async fn inspect_disks(all: Vec<Disk>, mirror: &MirrorId) -> Vec<DiskWithSuperblocks> {
    let mut inspected = Vec::new();
    for disk in all {
        let mut superblocks = BTreeMap::new();
        for volume in SystemVolume::ALL {
            if let Some(partition) = volume.partition_on(&disk).filter(|_| mirror.owns(&disk)) {
                let found = raid::read_superblock(&partition.path).await;
                superblocks.extend(found.map(|superblock| (volume, superblock)));
            }
        }
        inspected.push(DiskWithSuperblocks { disk, superblocks });
    }
    inspected
}
