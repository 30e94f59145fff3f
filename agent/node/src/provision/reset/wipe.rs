//! Wipes the disks in the boot that follows a reset. Every step can be repeated, and no step reads
//! data that an earlier step has destroyed.

use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::provision::reset::ExtraWipeTargets;
use machine_plan::storage::disks::{Disk, DisplaySize};
use machine_plan::storage::layout::{ESP_NAME, SystemVolume, WIPE_REQUEST_FILE};
use machine_plan::storage::mirror::superblock::{
    SUPERBLOCK_BYTES, SUPERBLOCK_OFFSET, array_data_offset,
};
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use super::not_wiped::SkippedDisks;
use super::on_each_disk;
use crate::host::cmdline;
use crate::host::{firmware, programs};
use crate::storage::disks::boot_block::clear_boot_block;
use crate::storage::layout::{
    SystemVolumes, format_volume, is_wipe_pending, rename_state_partition,
};
use crate::storage::{disks, system_disks};
use crate::upgrade::boot_loader::esp::MountedEsp;
use crate::upgrade::release;
use crate::{boot, durable};

/// How long to wait for missing disks. Disks behind RAID adapters and USB appear late.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of bytes erased at each end of a device. This covers partition tables and signatures
/// in a quick wipe.
const EDGE_BYTES: u64 = 16 << 20;

/// Ceph keeps copies of an OSD's label at 1, 10, 100 and 1000 GiB, and `wipefs` knows none of them.
/// [`EDGE_BYTES`] bytes are erased at each offset, which also covers an OSD on a logical volume
/// that fills the disk.
const CEPH_LABELS: [u64; 4] = [1 << 30, 10 << 30, 100 << 30, 1000 << 30];

/// The number of bytes zeroed per system call.
const CHUNK_SIZE: u64 = 256 << 20;
/// How often progress is printed on the console.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// The disks of a mirror that a wipe of its arrays does not reach.
#[derive(Debug, Default)]
pub(crate) struct OutOfSyncMirrorDisks {
    /// The attached disks that are not members of a volume's array.
    pub attached: Vec<(Disk, SystemVolume)>,
    /// The descriptions of the disks that are not attached.
    pub missing: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum WipeStep {
    /// Erases the place of a LUKS header, which makes an encrypted volume unreadable at once. A
    /// failure does not stop the wipe.
    DestroyKeys(PathBuf),
    /// Makes an outdated disk unbootable, given its boot partition. A failure does not stop the wipe.
    DisableBoot(PathBuf),
    /// Erases an additional disk or one of its partitions. A failure does not stop the wipe.
    EraseExtra(PathBuf),
    Erase(PathBuf),
    /// Creates a volume's file system.
    Format(PathBuf, SystemVolume),
    /// Stores the list of disks that were not wiped on the new state volume.
    Report(PathBuf),
    /// Restores the normal name of a disk's state partition.
    Finish(PathBuf),
}

pub(super) fn log_progress(message: &str) {
    tracing::info!("reset: {message}");
    boot::write_to_consoles(&format!("machined: reset: {message}"));
}

/// Wipes the volumes if a reset has marked any of their disks.
pub(crate) async fn run_pending_wipe(
    volumes: &SystemVolumes,
    outdated: &OutOfSyncMirrorDisks,
) -> anyhow::Result<()> {
    if !is_wipe_pending(&volumes.disks).await? {
        return Ok(());
    }
    let mut not_wiped = SkippedDisks::default();
    for disk in &outdated.missing {
        not_wiped.add_skipped_disk(format!(
            "system disk {disk} was not wiped, because it is missing"
        ));
    }
    let wipe = read_wipe_request().await.unwrap_or_else(|error| {
        not_wiped.add_skipped_disk(format!(
            "everything except the state partition was skipped, because the wipe request cannot \
             be read: {error:#}"
        ));
        ExtraWipeTargets::default()
    });
    remove_other_versions().await;
    firmware::clear_boot_overrides();
    firmware::delete_variable(firmware::BOOT_REDIRECTED_TO_DISK_VARIABLE);
    let found = find_extra_disks(&wipe, &mut not_wiped).await;
    for step in plan_steps(volumes, outdated, &wipe, &found) {
        run_step(&step, wipe.quick, &mut not_wiped).await?;
    }
    remove_wipe_request().await;
    log_progress("done");
    if cmdline::has_arguments_from_machine_config() {
        log_progress("rebooting to drop the kernel arguments of the previous config");
        return Err(programs::force_reboot().await);
    }
    Ok(())
}

/// Ends the reset of a container machine, whose launcher has already replaced the volumes.
pub(super) async fn finish_wipe_of_container() -> anyhow::Result<()> {
    remove_other_versions().await;
    let name = SystemVolume::State.name();
    on_each_disk(async |one| rename_state_partition(&one.disk, name).await).await?;
    remove_wipe_request().await;
    log_progress("done");
    Ok(())
}

async fn remove_other_versions() {
    if let Err(error) = release::remove_other_versions().await {
        log_progress(&format!(
            "another OS version or old kernel arguments may remain on the disk: {error:#}"
        ));
    }
}

async fn remove_wipe_request() {
    // The record has no effect now that the state partition has its normal name, so ignore errors.
    let _ = on_each_disk(async |disk| {
        let esp = MountedEsp::mount(&disk.esp).await?;
        Ok(durable::remove_without_sync(
            &esp.mount_point().join(WIPE_REQUEST_FILE),
        )?)
    })
    .await;
}

async fn read_wipe_request() -> anyhow::Result<ExtraWipeTargets> {
    let esp = MountedEsp::mount(&system_disks::primary()?.esp).await?;
    let read = || {
        anyhow::Ok(serde_json::from_slice(&std::fs::read(
            esp.mount_point().join(WIPE_REQUEST_FILE),
        )?)?)
    };
    read().context("cannot read the wipe request from the boot partition")
}

/// Finds the additional disks to wipe under their device names in this boot, and waits for missing
/// disks to appear.
async fn find_extra_disks(wipe: &ExtraWipeTargets, not_wiped: &mut SkippedDisks) -> Vec<Disk> {
    let started = Instant::now();
    while !wipe.disks.is_empty() {
        let all = disks::list_disks().await.unwrap_or_default();
        let found = |id: &machine_plan::provision::reset::DiskId| {
            id.find_unique_disk(&all)
                .filter(|disk| disk.unusable.is_none())
        };
        let mut missing = wipe
            .disks
            .iter()
            .filter(|id| found(id).is_none())
            .peekable();
        if missing.peek().is_none() || started.elapsed() >= DISK_WAIT_TIMEOUT {
            missing.for_each(|id| {
                let names = format!("{} {}", id.serial, id.wwn);
                not_wiped.add_skipped_disk(format!(
                    "disk {} was not wiped, because it is missing or in use",
                    names.trim()
                ));
            });
            return wipe.disks.iter().filter_map(found).cloned().collect();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Vec::new()
}

fn plan_steps(
    volumes: &SystemVolumes,
    outdated: &OutOfSyncMirrorDisks,
    wipe: &ExtraWipeTargets,
    extra_disks: &[Disk],
) -> Vec<WipeStep> {
    let mut steps = Vec::new();
    for other in extra_disks {
        // Erase the partitions before the table that locates them, because a later table may put
        // partitions at the same offsets.
        let parts = other
            .partitions
            .iter()
            .filter(|_| wipe.quick)
            .map(|part| &part.path);
        steps.extend(
            parts
                .chain([&other.path])
                .map(|path| WipeStep::EraseExtra(path.into())),
        );
    }
    let is_wiped = |volume: SystemVolume| wipe.etcd || volume == SystemVolume::State;
    for (disk, volume) in outdated
        .attached
        .iter()
        .filter(|(_, volume)| is_wiped(*volume))
    {
        // Make the disk unbootable. After the wipe it has no RAID superblock, so the initrd would
        // treat it as a machine with one system disk and an unreadable state partition.
        let esp = disk
            .partition(ESP_NAME)
            .filter(|_| *volume == SystemVolume::State);
        steps.extend(esp.map(|esp| WipeStep::DisableBoot(esp.path.clone().into())));
        let partition = volume.partition_on(disk);
        steps.extend(partition.map(|part| WipeStep::EraseExtra(part.path.clone().into())));
    }
    let devices = [volumes.etcd.as_ref(), Some(&volumes.state)];
    for (volume, device) in SystemVolume::ALL.into_iter().zip(devices) {
        if let Some(device) = device.filter(|_| is_wiped(volume)) {
            steps.push(WipeStep::Erase(device.clone()));
            steps.push(WipeStep::Format(device.clone(), volume));
        }
    }
    // Store the list before renaming the partitions, so that after a power failure the wipe runs and
    // reports again.
    steps.push(WipeStep::Report(volumes.state.clone()));
    steps.extend(volumes.disks.iter().cloned().map(WipeStep::Finish));
    // The other steps can take hours. The state volume has the CA keys, so it comes first.
    let erased = steps.iter().rev().filter_map(|step| match step {
        WipeStep::Erase(device) | WipeStep::EraseExtra(device) => Some(device.clone()),
        _ => None,
    });
    let extra_partitions = extra_disks.iter().flat_map(|disk| &disk.partitions);
    let mut key_devices: Vec<PathBuf> = erased.collect();
    key_devices.retain(|device| {
        extra_disks
            .iter()
            .all(|disk| Path::new(&disk.path) != device)
    });
    key_devices.extend(
        extra_partitions
            .filter(|_| !wipe.quick)
            .map(|part| part.path.clone().into()),
    );
    key_devices
        .into_iter()
        .map(WipeStep::DestroyKeys)
        .chain(steps)
        .collect()
}

async fn run_step(
    step: &WipeStep,
    quick: bool,
    not_wiped: &mut SkippedDisks,
) -> anyhow::Result<()> {
    match step {
        WipeStep::DestroyKeys(device) => {
            if let Err(error) = destroy_keys(device) {
                not_wiped.add_skipped_disk(format!(
                    "cannot erase the start of {}: {error}",
                    device.display()
                ));
            }
            Ok(())
        }
        WipeStep::DisableBoot(esp) => {
            if let Err(error) = clear_boot_block(esp, 0, &[]) {
                log_progress(&format!(
                    "an outdated system disk may still boot: {error:#}"
                ));
            }
            Ok(())
        }
        WipeStep::EraseExtra(device) => {
            if let Err(error) = erase(device, quick).await {
                not_wiped.add_skipped_disk(format!("{error:#}"));
            }
            Ok(())
        }
        WipeStep::Erase(device) => erase(device, quick).await,
        WipeStep::Format(device, volume) => format_volume(device, *volume).await,
        WipeStep::Report(state) => {
            if let Err(error) = not_wiped.write_to_state_partition(state) {
                log_progress(&format!(
                    "cannot store the list of disks that were not wiped: {error:#}"
                ));
            }
            Ok(())
        }
        WipeStep::Finish(disk) => rename_state_partition(disk, SystemVolume::State.name()).await,
    }
}

/// Opens a device for writing. `O_EXCL` makes the open fail if any part of the device is mounted.
fn open_exclusively(device: &Path) -> std::io::Result<File> {
    let exclusive = OFlags::EXCL.bits().cast_signed();
    OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(exclusive)
        .open(device)
}

/// Zeroes the [`EDGE_BYTES`] that hold a LUKS2 header and its keys. On a member of a RAID array,
/// they start at the array's data offset, which may be over 100 MiB.
fn destroy_keys(device: &Path) -> std::io::Result<()> {
    let mut file = open_exclusively(device)?;
    let length = file.seek(SeekFrom::End(0))?;
    let mut superblock = [0; SUPERBLOCK_BYTES];
    let superblock = file
        .read_exact_at(&mut superblock, SUPERBLOCK_OFFSET)
        .map(|()| superblock);
    let offset = superblock.ok().and_then(|bytes| array_data_offset(&bytes));
    let offset = offset.filter(|offset| *offset < length).unwrap_or(0);
    zero_range(&file, offset, EDGE_BYTES.min(length - offset))?;
    file.sync_all()
}

async fn erase(device: &Path, quick: bool) -> anyhow::Result<()> {
    let path = device.display().to_string();
    let zeros = || {
        let mut file = open_exclusively(device)?;
        let length = file.seek(SeekFrom::End(0))?;
        log_progress(&format!("wiping {path}, {}", DisplaySize(length)));
        zero_ends(&file)?;
        for at in CEPH_LABELS.into_iter().filter(|at| *at < length) {
            zero_range(&file, at, EDGE_BYTES.min(length - at))?;
        }
        let (mut at, mut last_report) = (0, Instant::now());
        while !quick && at < length {
            let chunk = CHUNK_SIZE.min(length - at);
            zero_range(&file, at, chunk)?;
            at += chunk;
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                log_progress(&format!("wiping {path}: {} %", at / length.div_ceil(100)));
                last_report = Instant::now();
            }
        }
        file.sync_all()
    };
    zeros().with_context(|| format!("cannot wipe {path}"))?;
    if quick {
        // Some programs keep copies of their signature further into the device.
        programs::run(
            "wipefs",
            &["--quiet", "--all", "--force", &path],
            "",
            COMMAND_TIMEOUT,
        )
        .await?;
    } else if let Err(error) =
        programs::run("blkdiscard", &["--force", &path], "", COMMAND_TIMEOUT).await
    {
        // Zeroed blocks still take space on thin-provisioned storage, and a discard frees them. Not
        // every disk supports discards.
        tracing::info!("reset: cannot discard the blocks of {path} after wiping it: {error:#}");
    } else if let Err(error) = open_exclusively(device).and_then(|file| zero_ends(&file)) {
        // Discarded blocks may read as random data, and the disk would then not count as empty.
        tracing::warn!(
            "reset: cannot zero the ends of {path} after discarding its blocks: {error}"
        );
    }
    Ok(())
}

fn zero_ends(mut file: &File) -> std::io::Result<()> {
    let length = file.seek(SeekFrom::End(0))?;
    let edge = EDGE_BYTES.min(length);
    zero_range(file, 0, edge)?;
    zero_range(file, length - edge, edge)?;
    file.sync_all()
}

/// Zeroes a byte range. Tries `PUNCH_HOLE` first, which lets the disk discard the blocks but is not
/// supported everywhere, then `ZERO_RANGE`, for which the kernel writes zeros. Both guarantee that
/// reads return zeros.
fn zero_range(file: &File, at: u64, length: u64) -> std::io::Result<()> {
    let allocate = |mode| fallocate(file, mode | FallocateFlags::KEEP_SIZE, at, length);
    Ok(allocate(FallocateFlags::PUNCH_HOLE).or_else(|_| allocate(FallocateFlags::ZERO_RANGE))?)
}

#[cfg(test)]
mod tests;
