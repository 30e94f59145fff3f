//! Wipes the disks in the boot that follows a reset. Every step can be repeated, and no step reads
//! data that an earlier step has destroyed.

use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::disks::{Disk, Size};
use machine_plan::reset::Wipe;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use super::not_wiped::NotWiped;
use super::{DOOMED, RECORD, STATE, call_state, state};
use crate::host::cmdline;
use crate::host::{firmware, programs};
use crate::storage::disks;
use crate::storage::disks::table;
use crate::upgrade::boot_loader::esp::{self, Esp};
use crate::upgrade::release;
use crate::{boot, durable};

/// How long to wait for missing disks. Disks behind RAID adapters and USB appear late.
const APPEARS: Duration = Duration::from_secs(60);

const FORMAT: Duration = Duration::from_secs(600);

/// The number of bytes erased at each end of a device. This covers partition tables and signatures
/// in a quick wipe.
const ENDS: u64 = 16 << 20;

/// Ceph keeps copies of an OSD's label at 1, 10, 100 and 1000 GiB, and `wipefs` knows none of them.
/// [`EDGE_BYTES`] bytes are erased at each offset, which also covers an OSD on a logical volume
/// that fills the disk.
const CEPH_LABELS: [u64; 4] = [1 << 30, 10 << 30, 100 << 30, 1000 << 30];

/// The number of bytes zeroed per system call.
const PIECE: u64 = 256 << 20;
/// How often progress is printed on the console.
const PROGRESS: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Erases an additional disk or one of its partitions. A failure does not stop the wipe.
    Other(PathBuf),
    Erase(PathBuf),
    /// Creates a file system with the given label.
    Format(PathBuf, &'static str),
    /// Restores the normal name of the state partition.
    Finish,
}

pub(super) fn tell(what: &str) {
    tracing::info!("reset: {what}");
    boot::console(&format!("machined: reset: {what}"));
}

pub(super) async fn run(disk: &Path) -> anyhow::Result<()> {
    if state(disk).await?.name != DOOMED {
        return Ok(());
    }
    let mut not_wiped = NotWiped::default();
    let wipe = in_esp(ordered).await.unwrap_or_else(|error| {
        not_wiped.add(format!("everything except the state partition: {error:#}"));
        Wipe::default()
    });
    if let Err(error) = release::forget_others(disk).await {
        tell(&format!(
            "another OS version or old kernel arguments may remain on the disk: {error:#}"
        ));
    }
    firmware::forget_choices();
    firmware::forget(firmware::SENT);
    let found = others(&wipe, &mut not_wiped).await;
    for step in steps(disk, &wipe, &found).await? {
        take(disk, &step, wipe.quick, &mut not_wiped).await?;
    }
    // The record has no effect now that the state partition has its normal name, so ignore errors.
    let _ = in_esp(|root| Ok(durable::remove(&root.join(RECORD))?)).await;
    tell("done");
    if cmdline::has_config_arguments() {
        tell("rebooting to drop the kernel arguments of the previous config");
        programs::run("systemctl", &["--force", "reboot"], "", FORMAT).await?;
    }
    Ok(())
}

async fn in_esp<T>(work: impl FnOnce(&Path) -> anyhow::Result<T>) -> anyhow::Result<T> {
    work(Esp::mount(Path::new(esp::OWN)).await?.path())
}

fn ordered(root: &Path) -> anyhow::Result<Wipe> {
    let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(root.join(RECORD))?)?);
    read().context("cannot read the wipe request from the boot partition")
}

/// Finds the additional disks to wipe under their device names in this boot, and waits for missing
/// disks to appear.
async fn others(wipe: &Wipe, not_wiped: &mut NotWiped) -> Vec<Disk> {
    let began = Instant::now();
    while !wipe.disks.is_empty() {
        let all = disks::list().await.unwrap_or_default();
        let found =
            |id: &machine_plan::reset::DiskId| id.find(&all).filter(|disk| disk.unusable.is_none());
        let mut missing = wipe
            .disks
            .iter()
            .filter(|id| found(id).is_none())
            .peekable();
        if missing.peek().is_none() || began.elapsed() >= APPEARS {
            missing.for_each(|id| {
                let names = format!("{} {}", id.serial, id.wwn);
                not_wiped.add(format!("disk {} is missing or in use", names.trim()));
            });
            return wipe.disks.iter().filter_map(found).cloned().collect();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Vec::new()
}

async fn steps(disk: &Path, wipe: &Wipe, others: &[Disk]) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    for other in others {
        // Erase the partitions before the table that locates them, because a later table may put
        // partitions at the same offsets.
        let parts = other
            .parts
            .iter()
            .filter(|_| wipe.quick)
            .map(|part| &part.path);
        steps.extend(
            parts
                .chain([&other.path])
                .map(|path| Step::Other(path.into())),
        );
    }
    let entries = table::read(disk).await?;
    let etcd = entries
        .into_iter()
        .find(|entry| wipe.etcd && entry.name == "etcd");
    for (entry, label) in etcd
        .map(|entry| (entry, "etcd"))
        .into_iter()
        .chain([(state(disk).await?, STATE)])
    {
        steps.extend([
            Step::Erase(entry.node.clone()),
            Step::Format(entry.node, label),
        ]);
    }
    steps.push(Step::Finish);
    Ok(steps)
}

async fn take(
    disk: &Path,
    step: &Step,
    quick: bool,
    not_wiped: &mut NotWiped,
) -> anyhow::Result<()> {
    match step {
        Step::Other(device) => {
            if let Err(error) = erase(device, quick).await {
                not_wiped.add(format!("{error:#}"));
            }
            Ok(())
        }
        Step::Erase(device) => erase(device, quick).await,
        // These options match the ones that systemd-repart uses.
        Step::Format(device, label) => {
            let device = device.display().to_string();
            let words = [
                "-q",
                "-F",
                "-L",
                label,
                "-I",
                "256",
                "-m",
                "0",
                "-b",
                "4096",
                "-T",
                "default",
                "-E",
                "lazy_itable_init=1",
                &device,
            ];
            programs::run("mkfs.ext4", &words, "", FORMAT)
                .await
                .map(drop)
        }
        Step::Finish => {
            // Before the partition is renamed: after a power cut, the wipe then runs and reports again.
            if let Err(error) = not_wiped.store(&state(disk).await?.node) {
                tell(&format!("cannot record what was not wiped: {error:#}"));
            }
            call_state(disk, STATE).await
        }
    }
}

async fn erase(device: &Path, quick: bool) -> anyhow::Result<()> {
    let path = device.display().to_string();
    let zeros = || {
        // `O_EXCL` makes the open fail if any part of the device is mounted.
        let mut file = OpenOptions::new()
            .write(true)
            .custom_flags(OFlags::EXCL.bits().cast_signed())
            .open(device)?;
        let length = file.seek(SeekFrom::End(0))?;
        tell(&format!("wiping {path}, {}", Size(length)));
        let ends = ENDS.min(length);
        zero(&file, 0, ends)?;
        zero(&file, length - ends, ends)?;
        for at in CEPH_LABELS.into_iter().filter(|at| *at < length) {
            zero(&file, at, ENDS.min(length - at))?;
        }
        let (mut at, mut told) = (0, Instant::now());
        while !quick && at < length {
            let piece = PIECE.min(length - at);
            zero(&file, at, piece)?;
            at += piece;
            if told.elapsed() >= PROGRESS {
                tell(&format!("wiping {path}: {} %", at / length.div_ceil(100)));
                told = Instant::now();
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
            FORMAT,
        )
        .await?;
    } else if let Err(error) = programs::run("blkdiscard", &["--force", &path], "", FORMAT).await {
        // Zeros take space on thin storage, and a discard returns it. Not every disk supports that.
        tracing::info!("reset: cannot discard {path}: {error:#}");
    }
    Ok(())
}

/// Zeroes a byte range. Tries `PUNCH_HOLE` first, which lets the disk discard the blocks but is not
/// supported everywhere, then `ZERO_RANGE`, for which the kernel writes zeros. Both guarantee that
/// reads return zeros.
fn zero(file: &File, at: u64, length: u64) -> std::io::Result<()> {
    let by = |way| fallocate(file, way | FallocateFlags::KEEP_SIZE, at, length);
    Ok(by(FallocateFlags::PUNCH_HOLE).or_else(|_| by(FallocateFlags::ZERO_RANGE))?)
}

#[cfg(test)]
mod tests;
