//! Reads the members of an array, and has md rewrite the parts that are unreadable.
//!
//! md's own `check` is used only for the repair. On RAID1 it neither counts its repairs nor tells on
//! which disk they were, and it ends at the first place that is unreadable on both disks.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use machine_plan::storage::layout::SystemVolume;
use machine_plan::storage::mirror::status::ObservedArray;
use rustix::fs::OFlags;

use super::Damage;
use crate::storage::{disks, raid};

/// The size of one read, which is the most that another request has to wait for.
const READ_BYTES: usize = 1 << 20;

/// The number of bytes between two pauses.
const STEP_BYTES: u64 = 16 << 20;

/// The alignment that direct I/O needs on any disk.
const ALIGNMENT: usize = 4096;

/// How long md may take for a repair. A hard disk retries a bad sector for many seconds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Reads one member without the page cache.
struct MemberReader {
    file: File,
    data_offset: u64,
}

impl MemberReader {
    fn open(volume: SystemVolume, partition: &str) -> anyhow::Result<Self> {
        let direct = OFlags::DIRECT.bits().cast_signed();
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(direct)
            .open(partition);
        Ok(Self {
            file: file.with_context(|| format!("cannot open {partition}"))?,
            data_offset: raid::member_data_offset(volume, partition)?,
        })
    }

    fn is_readable(&self, buffer: &mut [u8], at: u64) -> anyhow::Result<bool> {
        let other_causes = [
            ErrorKind::InvalidInput,
            ErrorKind::UnexpectedEof,
            ErrorKind::OutOfMemory,
        ];
        match self.file.read_exact_at(buffer, self.data_offset + at) {
            Err(error) if other_causes.contains(&error.kind()) => {
                Err(error).with_context(|| format!("cannot read an array member at byte {at}"))
            }
            result => Ok(result.is_ok()),
        }
    }
}

/// Checks the next part of a healthy array, up to the first damage. Returns the number of bytes
/// checked, which is 0 at the end of the array. Blocks the thread.
pub(super) fn check_and_repair(
    array: &ObservedArray,
    offset: u64,
) -> anyhow::Result<(u64, Vec<Damage>)> {
    let volume = array.volume;
    let size = raid::array_bytes(volume)?;
    let end = size.min(offset.saturating_add(STEP_BYTES));
    let mut members = Vec::new();
    for member in &array.members {
        let disk = disks::parent_disk(Path::new(&member.partition))?;
        members.push((disk, MemberReader::open(volume, &member.partition)?));
    }
    let mut memory = vec![0_u8; READ_BYTES + ALIGNMENT];
    let aligned = ALIGNMENT - memory.as_ptr().addr() % ALIGNMENT;
    let (mut at, mut found) = (offset, Vec::new());
    while at < end && found.is_empty() {
        let length = usize::try_from(end - at)?.min(READ_BYTES);
        let buffer = &mut memory[aligned..aligned + length];
        // Read both members first, because a repair covers both.
        let mut unreadable = Vec::new();
        for (disk, reader) in &members {
            if !reader.is_readable(buffer, at)? {
                unreadable.push((disk, reader));
            }
        }
        for (disk, reader) in unreadable {
            raid::start_check(volume, at)?;
            let repair = wait_for_repair(volume, reader, buffer, at);
            raid::stop_check(volume)?;
            ensure!(
                raid::observe_array(volume).members == array.members,
                "a disk has left the {} array",
                volume.name()
            );
            found.push(Damage::new(
                disk,
                &format!("the {} volume", volume.name()),
                repair,
            ));
        }
        at += length as u64;
    }
    Ok((at - offset, found))
}

fn wait_for_repair(
    volume: SystemVolume,
    reader: &MemberReader,
    buffer: &mut [u8],
    at: u64,
) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let may_still_repair = raid::is_checking(volume) && started.elapsed() < REPAIR_TIMEOUT;
        if reader.is_readable(buffer, at)? {
            return Ok(());
        }
        ensure!(
            may_still_repair,
            "the data at byte {at} is still unreadable"
        );
    }
}
