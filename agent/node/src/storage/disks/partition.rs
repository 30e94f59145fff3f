//! The kernel's view of partitions: waits for new partitions to appear, and finds their devices and disks.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::storage::layout::PartitionExtent;
use rustix::fs::{Advice, fadvise};

use super::table::{PartitionEntry, parse_partitions, read_partitions};
use super::{COMMAND_TIMEOUT, programs};

/// How long a new partition may take to appear.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long udev may take, on a slow machine, to start rereading a changed partition table.
const UDEV_REREAD_DELAY: Duration = Duration::from_secs(1);

/// Waits until the named partition of a disk exists and returns its device path. The name is looked
/// up in the disk's own table, because udev may still associate the partition number with an old
/// name after a change.
pub async fn wait_for_partition(disk: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let started = Instant::now();
    let path = disk.display().to_string();
    loop {
        let table = programs::run("sfdisk", &["--json", &path], "", COMMAND_TIMEOUT).await?;
        match find_by_name(&table, name)? {
            Some(node) if node.exists() && is_stable(&node).await => return Ok(node),
            _ => {}
        }
        let waited = PARTITION_TIMEOUT.as_secs();
        anyhow::ensure!(
            started.elapsed() < PARTITION_TIMEOUT,
            "partition {name} did not appear on {path} within {waited} s"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Makes the kernel use a disk's changed partition table, even if some partitions are in use.
/// Returns the partitions once each has a device with the right position.
pub async fn register_partitions(disk: &Path) -> anyhow::Result<Vec<PartitionEntry>> {
    let path = disk.display().to_string();
    // udev may be rereading the table at the same time, so only the result is checked.
    if let Err(error) = programs::run("partx", &["--update", &path], "", COMMAND_TIMEOUT).await {
        tracing::info!("cannot update the kernel's partitions of {path}: {error:#}");
    }
    let entries = read_partitions(disk).await?;
    let last = entries.last();
    let last = last.with_context(|| format!("disk {path} has no partitions"))?;
    wait_for_partition(disk, &last.name).await?;
    for PartitionEntry {
        node, start, size, ..
    } in &entries
    {
        anyhow::ensure!(
            partition_extent_from_sysfs(node)
                == Some(PartitionExtent {
                    start: *start,
                    size: *size
                }),
            "the kernel still uses the old position of partition {}",
            node.display()
        );
    }
    Ok(entries)
}

/// Returns a partition's position as the kernel knows it.
pub fn partition_extent_from_sysfs(partition: &Path) -> Option<PartitionExtent> {
    let in_sysfs = Path::new("/sys/class/block").join(partition.file_name()?);
    let bytes = |name: &str| {
        let sectors = std::fs::read_to_string(in_sysfs.join(name)).ok()?;
        // sysfs counts 512-byte sectors, whatever the disk's sector size.
        sectors.trim().parse::<u64>().ok()?.checked_mul(512)
    };
    Some(PartitionExtent {
        start: bytes("start")?,
        size: bytes("size")?,
    })
}

/// Returns the device path of the disk that contains a partition.
pub fn parent_disk(partition: &Path) -> anyhow::Result<PathBuf> {
    let found = parent_disk_in_sysfs(partition)
        .and_then(|disk| Some(Path::new("/dev").join(disk.file_name()?)));
    found.with_context(|| {
        format!(
            "cannot find the disk that contains partition {}",
            partition.display()
        )
    })
}

/// Returns the sysfs directory of the disk that contains a partition.
pub fn parent_disk_in_sysfs(partition: &Path) -> Option<PathBuf> {
    let partition = partition.canonicalize().ok()?;
    let sysfs_path = Path::new("/sys/class/block").join(partition.file_name()?);
    Some(sysfs_path.canonicalize().ok()?.parent()?.to_owned())
}

/// Drops a device's cached pages, so that it is read from disk again. A partition's cache does not
/// see writes to the whole disk or by md, and lasts as long as udev has the partition open.
pub fn drop_page_cache(device: &Path) -> anyhow::Result<()> {
    File::open(device)
        .and_then(|file| Ok(fadvise(&file, 0, None, Advice::DontNeed)?))
        .with_context(|| format!("cannot drop the page cache of {}", device.display()))
}

/// Whether the partition's device stays in place.
///
/// udev makes the kernel reread a table when its writer closes the disk. All partitions then
/// disappear and reappear, and systemd unmounts anything mounted in the meantime and stops the
/// units that depend on it.
async fn is_stable(partition: &Path) -> bool {
    let name = partition.file_name().unwrap_or_default();
    let inode = || std::fs::metadata(Path::new("/sys/class/block").join(name)).map(|it| it.ino());
    let before = inode();
    for pause in [UDEV_REREAD_DELAY, Duration::ZERO] {
        // If udev is not running, nothing rereads the table.
        if let Err(error) = programs::run("udevadm", &["settle"], "", COMMAND_TIMEOUT).await {
            tracing::warn!("cannot wait for udev to settle after partitioning the disk: {error:#}");
        }
        tokio::time::sleep(pause).await;
    }
    matches!((before, inode()), (Ok(before), Ok(after)) if before == after)
}

/// Returns the device of the named partition from `sfdisk --json` output.
fn find_by_name(table: &str, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut entries = parse_partitions(table)?.into_iter();
    Ok(entries
        .find(|entry| entry.name == name)
        .map(|entry| entry.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_partition_by_its_gpt_name() {
        let table = r#"{"partitiontable": {"label": "gpt", "partitions": [
            {"node": "/dev/nvme0n1p1", "start": 2048, "name": "esp"},
            {"node": "/dev/nvme0n1p6", "start": 10569728},
            {"node": "/dev/nvme0n1p7", "start": 16861184, "name": "state"}]}}"#;
        for (name, node) in [
            ("esp", Some("/dev/nvme0n1p1")),
            ("state", Some("/dev/nvme0n1p7")),
            ("etcd", None),
        ] {
            assert_eq!(find_by_name(table, name).unwrap(), node.map(PathBuf::from));
        }
        let empty = r#"{"partitiontable": {"label": "gpt"}}"#;
        assert_eq!(find_by_name(empty, "esp").unwrap(), None);
    }
}
