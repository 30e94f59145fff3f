//! Manages the swap file for pods on the system disk.
//!
//! systemd runs this once per boot and whenever the configured size changes. The file from an
//! earlier boot is deleted at startup (image/tree/usr/lib/tmpfiles.d).

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use machine_plan::render::SWAP_SIZE_FILE;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::host::programs;

/// The swap file, on the state partition.
const SWAP_FILE_PATH: &str = "/var/swap";

/// Timeout for `mkswap` and `swapon`, which are fast.
const SWAPON_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for `swapoff`, which reads all swapped pages back into memory.
const SWAPOFF_TIMEOUT: Duration = Duration::from_secs(900);

/// One fifth of the file system must stay free, because kubelet evicts pods when the image disk has
/// less than 15 % free.
const MIN_FREE_DIVISOR: u64 = 5;

/// Creates, resizes or removes the swap file to match the config.
pub async fn reconcile_swap_file() -> anyhow::Result<()> {
    let file = Path::new(SWAP_FILE_PATH);
    let wanted = parse_swap_size(std::fs::read_to_string(SWAP_SIZE_FILE))?;
    let used = std::fs::read_to_string("/proc/swaps").context("cannot read /proc/swaps")?;
    if is_used(&used, SWAP_FILE_PATH) {
        if wanted.is_some() && file.metadata().ok().map(|metadata| metadata.len()) == wanted {
            return Ok(());
        }
        programs::run("swapoff", &[SWAP_FILE_PATH], "", SWAPOFF_TIMEOUT).await?;
    }
    remove_if_exists(file)?;
    let Some(bytes) = wanted else { return Ok(()) };
    let result = create_and_enable(file, bytes).await;
    if result.is_err() {
        remove_if_exists(file)?;
    }
    result
}

/// Whether the swap file is active.
pub fn is_swap_active() -> bool {
    let used = std::fs::read_to_string("/proc/swaps");
    used.is_ok_and(|used| is_used(&used, SWAP_FILE_PATH))
}

fn parse_swap_size(read: std::io::Result<String>) -> anyhow::Result<Option<u64>> {
    match read {
        Ok(text) => {
            let bytes = text.trim().parse();
            Ok(Some(bytes.with_context(|| {
                format!("cannot parse the swap size in {SWAP_SIZE_FILE}")
            })?))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {SWAP_SIZE_FILE}")),
    }
}

/// Whether `swaps`, the contents of `/proc/swaps`, lists the file.
fn is_used(swaps: &str, file: &str) -> bool {
    swaps
        .lines()
        .any(|line| line.split(' ').next() == Some(file))
}

fn remove_if_exists(file: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", file.display()))
        }
        _ => Ok(()),
    }
}

async fn create_and_enable(path: &Path, bytes: u64) -> anyhow::Result<()> {
    let dir = path.parent().unwrap_or(path);
    let stats = statvfs(dir).with_context(|| {
        format!(
            "cannot read the free space of {} before creating the swap file",
            dir.display()
        )
    })?;
    let to_bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    allocate_file(
        path,
        bytes,
        to_bytes(stats.f_blocks),
        to_bytes(stats.f_bavail),
    )?;
    let text = path.display().to_string();
    programs::run("mkswap", &[&text], "", SWAPON_TIMEOUT).await?;
    programs::run("swapon", &[&text], "", SWAPON_TIMEOUT).await?;
    tracing::info!("enabled {} MiB of swap for pods", bytes >> 20);
    Ok(())
}

/// Creates a fully allocated file, because the kernel writes swap pages without going through the
/// file system. `total` and `free` are the file system's size and free space in bytes.
fn allocate_file(path: &Path, bytes: u64, total: u64, free: u64) -> anyhow::Result<File> {
    let mib = |bytes: u64| bytes >> 20;
    ensure!(
        free.saturating_sub(bytes) >= total / MIN_FREE_DIVISOR,
        "not enough space for {} MiB of swap: {} has {} MiB free, and {} MiB must stay free",
        mib(bytes),
        path.parent().unwrap_or(path).display(),
        mib(free),
        mib(total / MIN_FREE_DIVISOR)
    );
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let file = file.with_context(|| format!("cannot create {}", path.display()))?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)
        .with_context(|| format!("cannot allocate {} MiB for {}", mib(bytes), path.display()))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn swap_file_is_fully_allocated_or_refused_if_under_20_percent_of_disk_would_be_free() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("swap");
        let metadata = allocate_file(&path, 1 << 20, 10 << 20, 3 << 20)
            .unwrap()
            .metadata()
            .unwrap();
        assert_eq!((metadata.len(), metadata.mode() & 0o777), (1 << 20, 0o600));
        assert!(
            metadata.blocks() * 512 >= 1 << 20,
            "{} blocks",
            metadata.blocks()
        );
        remove_if_exists(&path).unwrap();
        remove_if_exists(&path).unwrap();
        let error = allocate_file(&path, 2 << 20, 10 << 20, 3 << 20).unwrap_err();
        assert!(
            error.to_string().contains("MiB must stay free"),
            "{error:#}"
        );
        assert!(!path.exists());
    }

    #[test]
    fn parses_proc_swaps_and_the_configured_swap_size() {
        let swaps = "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n\
                     /var/swap                               file\t\t1048572\t\t0\t\t-2\n";
        assert!(is_used(swaps, "/var/swap") && !is_used(swaps, "/var"));
        assert_eq!(
            parse_swap_size(Ok("4096\n".to_owned())).unwrap(),
            Some(4096)
        );
        let missing = std::io::Error::from(ErrorKind::NotFound);
        assert_eq!(parse_swap_size(Err(missing)).unwrap(), None);
        assert!(parse_swap_size(Ok("much".to_owned())).is_err());
    }
}
