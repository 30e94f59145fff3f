//! A disk's own table of partitions, by `sfdisk`: the kernel and udev may be behind it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;

use crate::host::programs;

const TABLE: Duration = Duration::from_secs(60);

/// One partition.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Entry {
    /// Its device.
    pub node: PathBuf,
    /// Empty where it has none, as the next two.
    #[serde(default)]
    pub name: String,
    /// Its type.
    #[serde(default, rename = "type")]
    pub kind: String,
    /// Its id.
    #[serde(default)]
    pub uuid: String,
    /// In bytes, from the disk's beginning.
    #[serde(default)]
    pub start: u64,
    /// In bytes.
    #[serde(default)]
    pub size: u64,
}

/// All partitions of a disk.
pub async fn read(disk: &Path) -> anyhow::Result<Vec<Entry>> {
    let path = disk.display().to_string();
    entries(&programs::run("sfdisk", &["--json", &path], "", TABLE).await?)
}

/// The same of `sfdisk`'s account.
pub fn entries(account: &str) -> anyhow::Result<Vec<Entry>> {
    #[derive(Deserialize)]
    struct Disk {
        partitiontable: Table,
    }
    #[derive(Deserialize)]
    struct Table {
        sectorsize: Option<u64>,
        #[serde(default)]
        partitions: Vec<Entry>,
    }
    let disk: Disk = serde_json::from_str(account).context("read the disk's partitions")?;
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

impl Entry {
    /// Gives it another name, and perhaps another id before. Each is one step: GPT has two copies, with checksums.
    pub async fn call(&self, disk: &Path, name: &str, id: Option<&str>) -> anyhow::Result<()> {
        let (disk, node) = (disk.display().to_string(), self.node.to_string_lossy());
        let number = node
            .rsplit(|c: char| !c.is_ascii_digit())
            .next()
            .unwrap_or_default();
        for (what, value) in id
            .map(|id| ("--part-uuid", id))
            .into_iter()
            .chain([("--part-label", name)])
        {
            let words = ["--quiet", "--lock", what, &disk, number, value];
            programs::run("sfdisk", &words, "", TABLE)
                .await
                .with_context(|| format!("call partition {number} of {disk} {name}"))?;
        }
        Ok(())
    }
}
