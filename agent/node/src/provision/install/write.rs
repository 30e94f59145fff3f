//! An install, step by step. What makes a disk start a machine is its first partition's first block, and that is written
//! last: when the power goes before, there is no install, and the next start from the medium begins anew. When it goes
//! after, there is a whole one.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use rustix::fs::{Advice, fadvise, ioctl_blksszget};

use super::fat;
use super::layout::Layout;
use crate::host::programs;
use crate::storage::disks::content::UNFINISHED;

/// The beginning of the boot loader's file system: without it firmware knows none there.
pub const HELD_BACK: usize = 4096;

/// Copied at once.
const PIECE: usize = 4 << 20;

/// Written between two waits for the disk, so that progress is the disk's and not the memory's.
const SYNCED: u64 = 64 << 20;

const TABLE: Duration = Duration::from_secs(60);

/// Making file systems, on disks that may be slow to forget what they had.
const FORMAT: Duration = Duration::from_secs(600);

/// What is put on a disk.
#[derive(Debug, Clone)]
pub struct InstallSource {
    /// Partitions, as `sfdisk` reads them.
    pub table: PathBuf,
    /// The boot loader's partition, up to its last file's end.
    pub esp: PathBuf,
    /// `/usr`, read through its verification.
    pub usr: PathBuf,
    /// Its hash tree.
    pub tree: PathBuf,
}

/// The partition table, on a disk that starts nothing any more.
pub async fn partition(source: &InstallSource, disk: &Path) -> anyhow::Result<Layout> {
    let table = table(source)?;
    let layout = Layout::read(&table)?;
    // An earlier install began at the same place.
    clear(disk, layout.esp, UNFINISHED.as_bytes())?;
    let path = disk.display().to_string();
    let words = [
        "--quiet",
        "--lock",
        "--wipe=always",
        "--wipe-partitions=always",
        &path,
    ];
    programs::run("sfdisk", &words, &table, TABLE).await?;
    Ok(layout)
}

/// The medium's.
pub fn table(source: &InstallSource) -> anyhow::Result<String> {
    std::fs::read_to_string(&source.table)
        .with_context(|| format!("read {}", source.table.display()))
}

/// The disk starts nothing from now on, and has this mark in the place of that first block.
pub fn clear(disk: &Path, at: u64, mark: &[u8]) -> anyhow::Result<()> {
    let (file, mut block) = (open(disk)?, mark.to_vec());
    block.resize(HELD_BACK, 0);
    file.write_all_at(&block, at)
        .and_then(|()| file.sync_all())
        .with_context(|| format!("write to {}", disk.display()))
}

fn open(disk: &Path) -> anyhow::Result<File> {
    let opened = OpenOptions::new().read(true).write(true).open(disk);
    opened.with_context(|| format!("open {}", disk.display()))
}

/// All that the image has, but for the first block. Blocks; tells how many bytes of how many are on the disk.
pub fn copy(
    source: &InstallSource,
    disk: &Path,
    layout: Layout,
    mut told: impl FnMut(u64, u64),
) -> anyhow::Result<()> {
    let parts = [
        (&source.usr, layout.usr, 0),
        (&source.tree, layout.tree, 0),
        (&source.esp, layout.esp, HELD_BACK as u64),
    ];
    let mut all = 0;
    for (path, _, skipped) in parts {
        all += length(path)?.saturating_sub(skipped);
    }
    let target = open(disk)?;
    let (mut done, mut unsynced) = (0, 0);
    let mut piece = vec![0; PIECE];
    for (path, start, skipped) in parts {
        let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
        let mut at = skipped;
        loop {
            let read = file.read_at(&mut piece, at);
            let read =
                read.with_context(|| format!("read {}: is the medium damaged?", path.display()))?;
            if read == 0 {
                break;
            }
            let written = target.write_all_at(&piece[..read], start + at);
            written.with_context(|| format!("write to {}", disk.display()))?;
            at += read as u64;
            done += read as u64;
            unsynced += read as u64;
            if unsynced >= SYNCED {
                target
                    .sync_data()
                    .with_context(|| format!("write to {}", disk.display()))?;
                unsynced = 0;
                told(done, all);
            }
        }
    }
    target
        .write_all_at(
            &beginning(source, &target)?[HELD_BACK..],
            layout.esp + HELD_BACK as u64,
        )
        .and_then(|()| target.sync_all())
        .with_context(|| format!("write to {}", disk.display()))
}

/// Of the boot loader's file system, for this disk's sectors.
fn beginning(source: &InstallSource, disk: &File) -> anyhow::Result<Vec<u8>> {
    // A file has none.
    let sector = ioctl_blksszget(disk).map_or(512, |size| size as usize);
    let read = || {
        let file = File::open(&source.esp)?;
        let mut first = vec![0; HELD_BACK];
        file.read_exact_at(&mut first, 0)?;
        let mut small = vec![0; fat::reserved(&first)?.max(HELD_BACK)];
        file.read_exact_at(&mut small, 0)?;
        fat::with_sectors(&small, sector)
    };
    read().with_context(|| format!("read {}", source.esp.display()))
}

/// Also of a block device.
fn length(path: &Path) -> anyhow::Result<u64> {
    use std::io::{Seek, SeekFrom};
    let length = File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0)));
    length.with_context(|| format!("read {}", path.display()))
}

/// Partitions for etcd's data and the machine's state, with their file systems: the same definitions by which a disk
/// gets them that was written as a whole.
pub async fn make_state(disk: &Path, definitions: &Path) -> anyhow::Result<()> {
    let definitions = format!("--definitions={}", definitions.display());
    let disk = disk.display().to_string();
    let words = ["--dry-run=no", "--no-pager", &definitions, &disk];
    programs::run("systemd-repart", &words, "", FORMAT)
        .await
        .map(drop)
}

/// Has a partition's content read from the disk again. udev looks at partitions while the disk is written as a whole, and what it
/// has read would be believed for as long as it looks.
pub fn forget(partition: &Path) -> anyhow::Result<()> {
    File::open(partition)
        .and_then(|file| Ok(fadvise(&file, 0, None, Advice::DontNeed)?))
        .with_context(|| format!("read {} anew", partition.display()))
}

/// The last step: from now on the disk starts the machine.
pub fn finish(source: &InstallSource, disk: &Path, layout: Layout) -> anyhow::Result<()> {
    let target = open(disk)?;
    target
        .write_all_at(&beginning(source, &target)?[..HELD_BACK], layout.esp)
        .and_then(|()| target.sync_all())
        .with_context(|| format!("write to {}", disk.display()))
}
