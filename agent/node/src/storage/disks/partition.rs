//! A partition that has just been made, by its name.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::table::entries;
use super::{LIST, programs};

/// How long a new partition may take to show.
const APPEARS: Duration = Duration::from_secs(30);

/// How soon after the end of a change to a table udev begins to have it read anew, on a slow machine.
const QUIET: Duration = Duration::from_secs(1);

/// A disk's partition of this name, by the disk's own table, once it is there. udev is behind where a table has just changed: it may
/// still know a partition's number by the name of another that had it before.
pub async fn partition(disk: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let began = Instant::now();
    let path = disk.display().to_string();
    loop {
        let table = programs::run("sfdisk", &["--json", &path], "", LIST).await?;
        match named(&table, name)? {
            Some(node) if node.exists() && is_quiet(&node).await => return Ok(node),
            _ => {}
        }
        let waited = APPEARS.as_secs();
        anyhow::ensure!(
            began.elapsed() < APPEARS,
            "{path} has no partition {name} after {waited} s"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Whether a partition stays. udev has the kernel read a table anew when whoever wrote it is done: all its partitions go and come back,
/// and systemd takes what was mounted in between away again, with everything that needs it.
async fn is_quiet(partition: &Path) -> bool {
    let name = partition.file_name().unwrap_or_default();
    let number = || std::fs::metadata(Path::new("/sys/class/block").join(name)).map(|it| it.ino());
    let before = number();
    for pause in [QUIET, Duration::ZERO] {
        // Without udev nobody reads it anew.
        if let Err(error) = programs::run("udevadm", &["settle"], "", LIST).await {
            tracing::warn!("cannot wait for udev: {error:#}");
        }
        tokio::time::sleep(pause).await;
    }
    matches!((before, number()), (Ok(before), Ok(after)) if before == after)
}

/// Which device has that name there.
fn named(table: &str, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut entries = entries(table)?.into_iter();
    Ok(entries
        .find(|entry| entry.name == name)
        .map(|entry| entry.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_found_by_the_name_in_its_disks_table() {
        let table = r#"{"partitiontable": {"label": "gpt", "partitions": [
            {"node": "/dev/nvme0n1p1", "start": 2048, "name": "esp"},
            {"node": "/dev/nvme0n1p6", "start": 10569728},
            {"node": "/dev/nvme0n1p7", "start": 16861184, "name": "state"}]}}"#;
        for (name, node) in [
            ("esp", Some("/dev/nvme0n1p1")),
            ("state", Some("/dev/nvme0n1p7")),
            ("etcd", None),
        ] {
            assert_eq!(named(table, name).unwrap(), node.map(PathBuf::from));
        }
        let empty = r#"{"partitiontable": {"label": "gpt"}}"#;
        assert_eq!(named(empty, "esp").unwrap(), None);
    }
}
