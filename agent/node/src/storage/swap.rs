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
use machine_plan::render::SWAP;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::host::programs;

/// The swap file, on the state partition.
const FILE: &str = "/var/swap";

/// Timeout for `mkswap` and `swapon`, which are fast.
const MAKE: Duration = Duration::from_secs(60);
/// Timeout for `swapoff`, which reads all swapped pages back into memory.
const TAKE_BACK: Duration = Duration::from_secs(900);

/// One fifth of the file system must stay free, because kubelet evicts pods when the image disk has
/// less than 15 % free.
const FREE_PART: u64 = 5;

/// Creates, resizes or removes the swap file to match the config.
pub async fn run() -> anyhow::Result<()> {
    let file = Path::new(FILE);
    let wanted = wanted(std::fs::read_to_string(SWAP))?;
    let used = std::fs::read_to_string("/proc/swaps").context("cannot read /proc/swaps")?;
    if is_used(&used, FILE) {
        if wanted.is_some() && file.metadata().ok().map(|facts| facts.len()) == wanted {
            return Ok(());
        }
        programs::run("swapoff", &[FILE], "", TAKE_BACK).await?;
    }
    forget(file)?;
    let Some(bytes) = wanted else { return Ok(()) };
    let done = make(file, bytes).await;
    if done.is_err() {
        forget(file)?;
    }
    done
}

/// Whether the swap file is active.
pub fn is_on() -> bool {
    let used = std::fs::read_to_string("/proc/swaps");
    used.is_ok_and(|used| is_used(&used, FILE))
}

fn wanted(read: std::io::Result<String>) -> anyhow::Result<Option<u64>> {
    match read {
        Ok(text) => {
            let bytes = text.trim().parse();
            Ok(Some(bytes.with_context(|| format!("cannot parse the swap size in {SWAP}"))?))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {SWAP}")),
    }
}

/// Whether `swaps`, the contents of `/proc/swaps`, lists the file.
fn is_used(swaps: &str, file: &str) -> bool {
    swaps
        .lines()
        .any(|line| line.split(' ').next() == Some(file))
}

fn forget(file: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", file.display()))
        }
        _ => Ok(()),
    }
}

async fn make(path: &Path, bytes: u64) -> anyhow::Result<()> {
    let place = path.parent().unwrap_or(path);
    let room = statvfs(place).with_context(|| format!("cannot read the free space of {}", place.display()))?;
    let of = |blocks: u64| blocks.saturating_mul(room.f_frsize);
    reserve(path, bytes, of(room.f_blocks), of(room.f_bavail))?;
    let text = path.display().to_string();
    programs::run("mkswap", &[&text], "", MAKE).await?;
    programs::run("swapon", &[&text], "", MAKE).await?;
    tracing::info!("enabled {} MiB of swap for pods", bytes >> 20);
    Ok(())
}

/// Creates a fully allocated file, because the kernel writes swap pages without going through the
/// file system. `total` and `free` are the file system's size and free space in bytes.
fn reserve(path: &Path, bytes: u64, all: u64, free: u64) -> anyhow::Result<File> {
    let mib = |bytes: u64| bytes >> 20;
    ensure!(
        free.saturating_sub(bytes) >= all / FREE_PART,
        "not enough space for {} MiB of swap: {} has {} MiB free, and {} MiB must stay free",
        mib(bytes),
        path.parent().unwrap_or(path).display(),
        mib(free),
        mib(all / FREE_PART)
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
    fn a_file_is_reserved_whole_and_never_takes_the_last_fifth() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("swap");
        let facts = reserve(&path, 1 << 20, 10 << 20, 3 << 20)
            .unwrap()
            .metadata()
            .unwrap();
        assert_eq!((facts.len(), facts.mode() & 0o777), (1 << 20, 0o600));
        assert!(facts.blocks() * 512 >= 1 << 20, "{} blocks", facts.blocks());
        forget(&path).unwrap();
        forget(&path).unwrap();
        let error = reserve(&path, 2 << 20, 10 << 20, 3 << 20).unwrap_err();
        assert!(error.to_string().contains("MiB must stay free"), "{error:#}");
        assert!(!path.exists());
    }

    #[test]
    fn what_is_used_and_what_is_wanted_are_read() {
        let swaps = "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n\
                     /var/swap                               file\t\t1048572\t\t0\t\t-2\n";
        assert!(is_used(swaps, "/var/swap") && !is_used(swaps, "/var"));
        assert_eq!(wanted(Ok("4096\n".to_owned())).unwrap(), Some(4096));
        let missing = std::io::Error::from(ErrorKind::NotFound);
        assert_eq!(wanted(Err(missing)).unwrap(), None);
        assert!(wanted(Ok("much".to_owned())).is_err());
    }
}
