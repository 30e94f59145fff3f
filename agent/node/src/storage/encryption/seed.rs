//! Keeps a NoCloud seed from exposing the secrets that an encrypted machine has read from it.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use machine_plan::storage::disks::Disk;
use zeroize::Zeroizing;

use crate::storage::disks::{self, SEED_DEVICE};
use crate::storage::system_disks;

/// The bytes at the start of a seed that hold its file system's label. They are erased last, so that
/// after a power cut the seed is found and erased again.
const LABEL_AREA_BYTES: u64 = 64 << 10;

/// How much of a seed is searched for secrets. Seeds have a few MiB.
const MAX_SEARCHED_BYTES: u64 = 32 << 20;

/// Every config with secrets has this text.
const SECRETS_MARKER: &[u8] = b"ClusterSecrets";

/// Overwrites each seed partition of a disk that has secrets with zeros. A seed with only a network
/// config stays, because the machine needs it again after a reset.
pub(crate) fn erase_seeds_on(disk: &Disk) -> anyhow::Result<()> {
    for partition in disk.partitions.iter().filter(|partition| partition.seed) {
        let erase = |device| {
            if contains_secrets(device)? {
                overwrite_with_zeros(device)?;
                tracing::info!("erased the NoCloud seed on {}", partition.path);
            }
            std::io::Result::Ok(())
        };
        erase(Path::new(&partition.path))
            .with_context(|| format!("cannot erase the NoCloud seed on {}", partition.path))?;
    }
    Ok(())
}

fn overwrite_with_zeros(device: &Path) -> std::io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(device)?;
    let length = file.seek(SeekFrom::End(0))?;
    let label_end = LABEL_AREA_BYTES.min(length);
    // A half-erased seed must still be recognised as having secrets.
    file.write_all_at(
        SECRETS_MARKER,
        label_end.saturating_sub(SECRETS_MARKER.len() as u64),
    )?;
    file.sync_all()?;
    for (start, end) in [(label_end, length), (0, label_end)] {
        file.seek(SeekFrom::Start(start))?;
        std::io::copy(&mut std::io::repeat(0).take(end - start), &mut file)?;
        file.flush()?;
        file.sync_all()?;
    }
    Ok(())
}

/// Whether a device has a `ClusterSecrets` document, in UTF-8 or UTF-16.
pub(super) fn contains_secrets(device: &Path) -> std::io::Result<bool> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(device)?
        .take(MAX_SEARCHED_BYTES)
        .read_to_end(&mut bytes)?;
    bytes.retain(|byte| *byte != 0);
    Ok(bytes
        .windows(SECRETS_MARKER.len())
        .any(|window| window == SECRETS_MARKER))
}

/// Erases the seeds on the system disks. Returns a message for the operator if that fails, or if a
/// seed on another device has secrets. The ledger must already have the machine's config.
pub(super) async fn erase_or_describe_exposed_seed() -> Option<String> {
    let seed = Path::new(SEED_DEVICE).canonicalize().ok()?;
    let erase = async {
        let (own, all) = (
            system_disks::list()?,
            disks::list_disks_without_probing().await?,
        );
        let is_own = |disk: &&Disk| {
            let mut paths = disk.other_paths.iter().chain([&disk.path]);
            paths.any(|path| own.iter().any(|own| own.disk == Path::new(path)))
        };
        all.iter().filter(is_own).try_for_each(erase_seeds_on)
    };
    if let Err(error) = erase.await {
        return Some(format!("{error:#}"));
    }
    // An ejected CD cannot be read.
    contains_secrets(&seed).unwrap_or(false).then(|| {
        format!(
            "the NoCloud seed on {} has this machine's secrets in clear text",
            seed.display()
        )
    })
}
