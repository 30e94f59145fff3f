//! The steps that write an install to disk.
//!
//! The first block of the EFI system partition makes the disk bootable, so it is written last.
//! After a power failure before that write, the installer image starts the install again. After
//! that write, the install is complete.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use rustix::fs::ioctl_blksszget;

use super::fat;
use super::layout::PartitionOffsets;
use crate::host::programs;
use crate::storage::disks::boot_block::{BOOT_BLOCK_SIZE, clear_boot_block};
use crate::storage::disks::content::UNFINISHED_INSTALL_MARKER;

/// The number of bytes copied per read and write.
const CHUNK_SIZE: usize = 4 << 20;

/// The number of bytes written between syncs, so that progress reflects the disk rather than the
/// page cache.
const SYNC_EVERY_BYTES: u64 = 64 << 20;

const SFDISK_TIMEOUT: Duration = Duration::from_secs(60);

/// The paths of the files that an install copies to disk.
#[derive(Debug, Clone)]
pub struct InstallSource {
    /// The partition table, as an `sfdisk` script.
    pub table: PathBuf,
    /// The image of the EFI system partition, truncated after its last file.
    pub esp: PathBuf,
    /// The `/usr` image, read through dm-verity.
    pub usr: PathBuf,
    /// The dm-verity hash tree of `/usr`.
    pub verity: PathBuf,
}

/// Makes the disk unbootable, then writes the new partition table.
pub async fn write_partition_table(
    source: &InstallSource,
    disk: &Path,
) -> anyhow::Result<PartitionOffsets> {
    let table = read_partition_script(source)?;
    let layout = PartitionOffsets::parse(&table)?;
    // An earlier install has its EFI system partition at the same offset.
    clear_boot_block(disk, layout.esp, UNFINISHED_INSTALL_MARKER.as_bytes())?;
    let path = disk.display().to_string();
    let args = [
        "--quiet",
        "--lock",
        "--wipe=always",
        "--wipe-partitions=always",
        &path,
    ];
    programs::run("sfdisk", &args, &table, SFDISK_TIMEOUT).await?;
    Ok(layout)
}

/// Reads the installer image's `sfdisk` script.
pub fn read_partition_script(source: &InstallSource) -> anyhow::Result<String> {
    std::fs::read_to_string(&source.table)
        .with_context(|| format!("cannot read {}", source.table.display()))
}

fn open(disk: &Path) -> anyhow::Result<File> {
    let opened = OpenOptions::new().read(true).write(true).open(disk);
    opened.with_context(|| format!("cannot open {}", disk.display()))
}

/// Copies the whole image to the disk except the boot block. Calls `on_progress` with the bytes
/// written and the total. Blocks the thread.
pub fn copy_image_except_boot_block(
    source: &InstallSource,
    disk: &Path,
    layout: PartitionOffsets,
    mut on_progress: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let parts = [
        (&source.usr, layout.usr, 0),
        (&source.verity, layout.verity, 0),
        (&source.esp, layout.esp, BOOT_BLOCK_SIZE as u64),
    ];
    let mut total = 0;
    for (path, _, skipped) in parts {
        total += size_in_bytes(path)?.saturating_sub(skipped);
    }
    let target = open(disk)?;
    let (mut done, mut unsynced) = (0, 0);
    let mut chunk = vec![0; CHUNK_SIZE];
    for (path, start, skipped) in parts {
        let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
        let mut at = skipped;
        loop {
            let read = file.read_at(&mut chunk, at);
            let read = read.with_context(|| {
                format!(
                    "cannot read {}: the installer image may be damaged",
                    path.display()
                )
            })?;
            if read == 0 {
                break;
            }
            let written = target.write_all_at(&chunk[..read], start + at);
            written.with_context(|| format!("cannot write to {}", disk.display()))?;
            at += read as u64;
            done += read as u64;
            unsynced += read as u64;
            if unsynced >= SYNC_EVERY_BYTES {
                target
                    .sync_data()
                    .with_context(|| format!("cannot write to {}", disk.display()))?;
                unsynced = 0;
                on_progress(done, total);
            }
        }
    }
    target
        .write_all_at(
            &esp_reserved_area(source, &target)?[BOOT_BLOCK_SIZE..],
            layout.esp + BOOT_BLOCK_SIZE as u64,
        )
        .and_then(|()| target.sync_all())
        .with_context(|| format!("cannot write to {}", disk.display()))
}

/// Returns the FAT reserved area of the EFI system partition, converted to this disk's sector size.
fn esp_reserved_area(source: &InstallSource, disk: &File) -> anyhow::Result<Vec<u8>> {
    // A regular file has no sector size, so assume 512 bytes.
    let sector = ioctl_blksszget(disk).map_or(512, |size| size as usize);
    let read = || {
        let file = File::open(&source.esp)?;
        let mut first = vec![0; BOOT_BLOCK_SIZE];
        file.read_exact_at(&mut first, 0)?;
        let mut small = vec![0; fat::reserved_area_size(&first)?.max(BOOT_BLOCK_SIZE)];
        file.read_exact_at(&mut small, 0)?;
        fat::convert_sector_size(&small, sector)
    };
    read().with_context(|| format!("cannot read {}", source.esp.display()))
}

/// Returns the size of a file or block device in bytes.
fn size_in_bytes(path: &Path) -> anyhow::Result<u64> {
    use std::io::{Seek, SeekFrom};
    let length = File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0)));
    length.with_context(|| {
        format!(
            "cannot read the size of the installer's partition image {}",
            path.display()
        )
    })
}

/// Writes the boot block, which makes the disk bootable. This is the last step of an install.
pub fn write_boot_block(
    source: &InstallSource,
    disk: &Path,
    layout: PartitionOffsets,
) -> anyhow::Result<()> {
    let target = open(disk)?;
    target
        .write_all_at(
            &esp_reserved_area(source, &target)?[..BOOT_BLOCK_SIZE],
            layout.esp,
        )
        .and_then(|()| target.sync_all())
        .with_context(|| format!("cannot write to {}", disk.display()))
}
