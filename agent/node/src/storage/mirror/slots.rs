//! Finds the copies of an OS version, and verifies them against their dm-verity root hash.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::error::Elapsed;

use crate::host::{cmdline, programs};
use crate::storage::disks::drop_page_cache;
use crate::storage::disks::table::PartitionEntry;

const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);

/// The offset of the number of data blocks in a dm-verity superblock, and the size of those blocks.
const BLOCK_COUNT_OFFSET: u64 = 72;
const BLOCK_SIZE: u64 = 4096;
const HASHES_PER_BLOCK: u64 = 128;

/// The devices that hold one copy of an OS version's `/usr` and its hash tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OsSlot {
    pub version: String,
    pub root_hash: String,
    pub data: PathBuf,
    pub tree: PathBuf,
}

impl OsSlot {
    /// Returns the slot that two adjacent partitions form, unless the slot is empty. The partitions'
    /// UUIDs are the two halves of the root hash.
    pub fn from_partitions(pair: &[PartitionEntry]) -> Option<Self> {
        let [data, tree] = pair else { return None };
        let version = tree.name.strip_prefix("usr-verity-")?;
        let uuids = format!("{}{}", data.uuid, tree.uuid);
        data.name.starts_with("usr-").then(|| Self {
            version: version.to_owned(),
            root_hash: uuids.replace('-', "").to_ascii_lowercase(),
            data: data.node.clone(),
            tree: tree.node.clone(),
        })
    }

    /// Returns the same OS version on other devices.
    pub fn on_devices(&self, data: &Path, tree: &Path) -> Self {
        Self {
            data: data.to_owned(),
            tree: tree.to_owned(),
            ..self.clone()
        }
    }

    pub fn is_running(&self) -> bool {
        let argument = format!("usrhash={}", self.root_hash);
        cmdline::read()
            .split_whitespace()
            .any(|word| word == argument)
    }

    /// Returns the copy below the mounted `/usr`, if that is this version. On a mirror, the initrd
    /// has put that copy in memory.
    pub fn running_copy(&self) -> Option<Self> {
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
        let mut devices = std::fs::read_dir("/sys/block").ok()?.flatten();
        let usr = devices.find(|device| read(device.path().join("dm/name")).trim() == "usr")?;
        let below = std::fs::read_dir(usr.path().join("slaves")).ok()?;
        let mut below: Vec<_> = below.flatten().collect();
        below.sort_by_key(|device| read(device.path().join("size")).trim().parse::<u64>().ok());
        let [tree, data] = &below[..] else {
            return None;
        };
        let [data, tree] = [data, tree].map(|device| Path::new("/dev").join(device.file_name()));
        self.is_running().then(|| self.on_devices(&data, &tree))
    }

    /// Whether every block is readable and matches the root hash. Fails only if `veritysetup` cannot
    /// be run or does not finish.
    pub async fn is_intact(&self) -> anyhow::Result<bool> {
        drop_page_cache(&self.data)?;
        drop_page_cache(&self.tree)?;
        let [data, tree] = [&self.data, &self.tree].map(|path| path.display().to_string());
        let arguments = ["verify", &data, &tree, &self.root_hash];
        match programs::run("veritysetup", &arguments, "", VERIFY_TIMEOUT).await {
            Ok(_) => Ok(true),
            Err(error) if error.is::<std::io::Error>() || error.is::<Elapsed>() => Err(error),
            Err(error) => {
                tracing::warn!(
                    "{data} has no intact copy of OS {}: {error:#}",
                    self.version
                );
                Ok(false)
            }
        }
    }

    /// Returns the number of bytes that `/usr` and the hash tree occupy in an intact slot.
    pub fn used_bytes(&self) -> anyhow::Result<[u64; 2]> {
        let mut count = [0; 8];
        File::open(&self.tree)?.read_exact_at(&mut count, BLOCK_COUNT_OFFSET)?;
        let data_blocks = u64::from_le_bytes(count);
        // The superblock precedes the levels of the tree.
        let (mut level, mut tree_blocks) = (data_blocks, 1);
        while level > 1 {
            level = level.div_ceil(HASHES_PER_BLOCK);
            tree_blocks += level;
        }
        Ok([data_blocks, tree_blocks].map(|blocks| blocks.saturating_mul(BLOCK_SIZE)))
    }
}

/// Returns the first of these copies that is intact.
pub(super) async fn first_intact(copies: Vec<OsSlot>) -> anyhow::Result<Option<OsSlot>> {
    for copy in copies {
        if copy.is_intact().await? {
            return Ok(Some(copy));
        }
    }
    Ok(None)
}
