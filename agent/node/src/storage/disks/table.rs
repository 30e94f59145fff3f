//! Reads, writes and renames the entries of a disk's partition table with `sfdisk`. The kernel's and udev's
//! view of the table may be out of date.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;

use crate::host::programs;

const SFDISK_TIMEOUT: Duration = Duration::from_secs(60);

/// A partition as listed by `sfdisk --json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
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
    /// The GPT attribute flags in `sfdisk`'s notation, or empty if none is set.
    #[serde(default)]
    pub attrs: String,
}

/// What happens to the data on a disk that gets a new partition table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingDataPolicy {
    /// The data stays, and the disk may be in use.
    Keep,
    /// The signatures of file systems and arrays are erased.
    Erase,
}

/// Replaces a disk's partition table. An entry without a UUID gets a random one.
pub async fn write_partitions(
    disk: &Path,
    entries: &[PartitionEntry],
    existing: ExistingDataPolicy,
) -> anyhow::Result<()> {
    let path = disk.display().to_string();
    let sector = std::fs::File::open(disk)
        .and_then(|file| Ok(u64::from(rustix::fs::ioctl_blksszget(&file)?)))
        .with_context(|| format!("cannot read the sector size of {path}"))?;
    let mut script = "label: gpt\n".to_owned();
    for entry in entries {
        let (start, size) = (entry.start / sector, entry.size / sector);
        script += &format!("start={start}, size={size}, type={}", entry.kind);
        for (key, value) in [
            ("name", &entry.name),
            ("uuid", &entry.uuid),
            ("attrs", &entry.attrs),
        ] {
            if !value.is_empty() {
                script += &format!(", {key}=\"{}\"", escape_for_sfdisk(value));
            }
        }
        script.push('\n');
    }
    let options: &[&str] = match existing {
        ExistingDataPolicy::Keep => &[
            "--wipe=never",
            "--wipe-partitions=never",
            "--no-reread",
            "--no-tell-kernel",
        ],
        ExistingDataPolicy::Erase => &["--wipe=always", "--wipe-partitions=always"],
    };
    let args = [&["--quiet", "--lock"], options, &[&path]].concat();
    programs::run("sfdisk", &args, &script, SFDISK_TIMEOUT)
        .await
        .with_context(|| format!("cannot write the partition table of {path}"))?;
    Ok(())
}

/// Escapes the characters that would end a quoted value or a line of an `sfdisk` script.
fn escape_for_sfdisk(value: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' | '\0'..='\x1f' => format!("\\x{:02x}", u32::from(c)),
        _ => c.to_string(),
    };
    value.chars().map(escape).collect()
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

/// Returns a random UUID for a partition or an array.
pub fn random_uuid() -> anyhow::Result<String> {
    let uuid = std::fs::read_to_string("/proc/sys/kernel/random/uuid");
    Ok(uuid
        .context("cannot generate a random UUID")?
        .trim()
        .to_owned())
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
