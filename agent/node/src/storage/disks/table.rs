//! Reads and renames the entries of a disk's partition table with `sfdisk`. The kernel's and udev's
//! view of the table may be out of date.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;

use crate::host::programs;

const SFDISK_TIMEOUT: Duration = Duration::from_secs(60);

/// A partition as listed by `sfdisk --json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct PartitionEntry {
    /// The partition's device path.
    pub node: PathBuf,
    /// The GPT partition name, or empty if there is none.
    #[serde(default)]
    pub name: String,
    /// The partition type, or empty if there is none.
    #[serde(default, rename = "type")]
    pub kind: String,
    /// The partition UUID, or empty if there is none.
    #[serde(default)]
    pub uuid: String,
    /// The offset from the start of the disk, in bytes.
    #[serde(default)]
    pub start: u64,
    /// The partition size in bytes.
    #[serde(default)]
    pub size: u64,
}

/// Reads all partitions from a disk's partition table.
pub async fn read_partitions(disk: &Path) -> anyhow::Result<Vec<PartitionEntry>> {
    let path = disk.display().to_string();
    parse_partitions(&programs::run("sfdisk", &["--json", &path], "", SFDISK_TIMEOUT).await?)
}

/// Parses `sfdisk --json` output, and converts offsets and sizes from sectors to bytes.
pub fn parse_partitions(json: &str) -> anyhow::Result<Vec<PartitionEntry>> {
    #[derive(Deserialize)]
    struct Disk {
        partitiontable: Table,
    }
    #[derive(Deserialize)]
    struct Table {
        sectorsize: Option<u64>,
        #[serde(default)]
        partitions: Vec<PartitionEntry>,
    }
    let disk: Disk =
        serde_json::from_str(json).context("cannot parse the partition table from sfdisk")?;
    let Table {
        sectorsize,
        mut partitions,
    } = disk.partitiontable;
    let sector = sectorsize.unwrap_or(512);
    for entry in &mut partitions {
        entry.start = entry.start.saturating_mul(sector);
        entry.size = entry.size.saturating_mul(sector);
    }
    Ok(partitions)
}

impl PartitionEntry {
    /// Sets the partition's UUID, if given, and then its name. Each change is atomic because GPT
    /// keeps two checksummed copies.
    pub async fn set_name_and_uuid(
        &self,
        disk: &Path,
        name: &str,
        id: Option<&str>,
    ) -> anyhow::Result<()> {
        let (disk, node) = (disk.display().to_string(), self.node.to_string_lossy());
        let number = node
            .rsplit(|c: char| !c.is_ascii_digit())
            .next()
            .unwrap_or_default();
        for (flag, value) in id
            .map(|id| ("--part-uuid", id))
            .into_iter()
            .chain([("--part-label", name)])
        {
            let args = ["--quiet", "--lock", flag, &disk, number, value];
            programs::run("sfdisk", &args, "", SFDISK_TIMEOUT)
                .await
                .with_context(|| format!("cannot rename partition {number} of {disk} to {name}"))?;
        }
        Ok(())
    }
}
