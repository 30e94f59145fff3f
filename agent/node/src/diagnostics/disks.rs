//! Reports the disks with their current write latency, and the mounted file systems with their free space.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use machined_proto::v1::{GetHostDisksResponse, HostDisk, HostMount};
use tokio::sync::Semaphore;

use super::mounts::{Mount, read_mounts};
use super::{PROGRAM_TIMEOUT, or_warn, truncate_list};
use crate::storage::disks;

/// The time between the two readings of the disks' counters.
const SAMPLE_TIME: Duration = Duration::from_millis(500);

/// The in-memory file systems that are listed. Every pod has several others.
const MEMORY_MOUNTS: [&str; 3] = ["/", "/etc", "/run"];

/// Allows one thread to query the file systems, so that a hung disk cannot collect blocked threads.
static SPACE_QUERY: Semaphore = Semaphore::const_new(1);

pub async fn read_disks() -> GetHostDisksResponse {
    let mut warnings = Vec::new();
    let (disks, mounts) = tokio::join!(sample_disks(), measure_mounts());
    let disks = or_warn(disks, "the disks", &mut warnings);
    let mut mounts = or_warn(mounts, "the file systems", &mut warnings);
    truncate_list(&mut mounts, "mounts", &mut warnings);
    warnings.extend(mounts.iter().filter_map(describe_ext4_errors));
    GetHostDisksResponse {
        disks,
        mounts,
        warnings,
    }
}

/// After an error, ext4 refuses writes, but Linux 6.12 still lists the file system as writable.
fn describe_ext4_errors(mount: &HostMount) -> Option<String> {
    let device = Path::new(&mount.device).canonicalize().ok()?;
    let counter = Path::new("/sys/fs/ext4")
        .join(device.file_name()?)
        .join("errors_count");
    let count: u64 = std::fs::read_to_string(counter).ok()?.trim().parse().ok()?;
    (count > 0).then(|| {
        format!(
            "the file system of {} has recorded errors ({count}), and may refuse writes; see \
             machinectl dmesg",
            mount.path
        )
    })
}

async fn sample_disks() -> anyhow::Result<Vec<HostDisk>> {
    let (before, started) = (std::fs::read_to_string("/proc/diskstats")?, Instant::now());
    let listing = tokio::time::timeout(
        PROGRAM_TIMEOUT,
        disks::list_disks_without_waiting_for_udev(),
    );
    let (disks, ()) = tokio::join!(listing, tokio::time::sleep(SAMPLE_TIME));
    let (after, elapsed) = (
        std::fs::read_to_string("/proc/diskstats")?,
        started.elapsed(),
    );
    let disks = disks
        .context("lsblk did not finish in time")??
        .into_iter()
        .map(|disk| {
            let load = load_between(
                &before,
                &after,
                disk.path.trim_start_matches("/dev/"),
                elapsed,
            );
            HostDisk {
                device: disk.path,
                model: disk.model,
                serial: disk.serial,
                wwn: disk.wwn,
                bytes: disk.bytes,
                ..load.unwrap_or_default()
            }
        });
    Ok(disks.collect())
}

/// Computes a disk's write latency and utilization from two readings of `/proc/diskstats`.
fn load_between(before: &str, after: &str, name: &str, elapsed: Duration) -> Option<HostDisk> {
    const WRITES: usize = 7;
    const WRITE_MS: usize = 10;
    const BUSY_MS: usize = 12;
    let counter = |table: &str, column: usize| -> Option<u64> {
        let row = table
            .lines()
            .find(|row| row.split_whitespace().nth(2) == Some(name))?;
        row.split_whitespace().nth(column)?.parse().ok()
    };
    let increase =
        |column| Some(counter(after, column)?.checked_sub(counter(before, column)?)? as f64);
    let (writes, write_ms) = (increase(WRITES)?, increase(WRITE_MS)?);
    Some(HostDisk {
        write_latency_ms: (writes > 0.0).then(|| write_ms / writes),
        busy_percent: (increase(BUSY_MS)? / elapsed.as_secs_f64() / 10.0).min(100.0),
        ..HostDisk::default()
    })
}

async fn measure_mounts() -> anyhow::Result<Vec<HostMount>> {
    let measure = async {
        let permit = SPACE_QUERY.acquire().await?;
        let work = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            read_mounts().map(describe_mounts)
        });
        work.await?
    };
    let measured = tokio::time::timeout(PROGRAM_TIMEOUT, measure).await;
    measured
        .ok()
        .context("a file system does not respond; machinectl dmesg shows disk errors")?
}

/// Describes each file system once, preferably at the mount of its root directory.
fn describe_mounts(mut mounts: Vec<Mount>) -> Vec<HostMount> {
    mounts.sort_by_key(|mount| (mount.is_subdirectory, mount.path.as_os_str().len()));
    let remote: Vec<_> = mounts.iter().filter(|mount| mount.is_remote()).collect();
    let mut seen = BTreeSet::new();
    let listed = mounts.iter().filter(|mount| {
        let is_in_memory = MEMORY_MOUNTS
            .iter()
            .any(|path| mount.path == Path::new(path));
        (mount.is_on_disk() || mount.is_remote() || is_in_memory)
            && seen.insert(&mount.device_number)
    });
    let described = listed.map(|mount| {
        let mut described = HostMount {
            path: mount.path.display().to_string(),
            device: mount.device.clone(),
            file_system: mount.file_system.clone(),
            read_only: mount.read_only,
            ..HostMount::default()
        };
        if !remote
            .iter()
            .any(|remote| mount.path.starts_with(&remote.path))
            && let Ok(space) = rustix::fs::statvfs(&mount.path)
        {
            described.bytes = space.f_blocks.saturating_mul(space.f_frsize);
            described.free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
            (described.inodes, described.free_inodes) = (space.f_files, space.f_favail);
        }
        described
    });
    let mut described: Vec<_> = described.collect();
    described.sort_by(|a, b| a.path.cmp(&b.path));
    described
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostics::mounts::parse_mounts;

    #[test]
    fn mounts_are_listed_once_without_credentials_and_remote_mounts_are_not_accessed() {
        let mounts = describe_mounts(parse_mounts(
            "1 0 8:1 /host/opt /opt rw - ext4 /dev/sda1 rw\n\
             2 0 8:1 / /var ro shared:1 - ext4 /dev/sda1 rw\n\
             3 0 0:50 / /usr rw - cifs //user:MARKER@files/share rw,password=MARKER\n\
             4 0 8:2 / /usr/lib rw - xfs /dev/sda2 ro\n\
             5 0 0:51 / /a\\040b rw - fuse.rclone :s3,secret=MARKER: rw\n\
             6 0 0:52 / /proc rw - proc proc rw\n",
        ));
        assert!(!format!("{mounts:?}").contains("MARKER"));
        let rows: Vec<_> = mounts
            .iter()
            .map(|m| (m.path.as_str(), m.read_only, m.bytes > 0))
            .collect();
        assert_eq!(
            rows,
            [
                ("/a b", false, false),
                ("/usr", false, false),
                ("/usr/lib", true, false),
                ("/var", false, true)
            ]
        );
    }

    #[test]
    fn write_latency_covers_only_the_sample() {
        let before = "8 1 sda1 0 0 0 0 0 0 0 0 0 0 0\n8 0 sda 5 0 0 7 1000 0 0 2000 0 3000 0\n";
        let after = "8 0 sda 5 0 0 7 1004 0 0 2480 0 3250 0\n";
        let load = load_between(before, after, "sda", SAMPLE_TIME).unwrap();
        assert_eq!(
            (load.write_latency_ms, load.busy_percent),
            (Some(120.0), 50.0)
        );
        assert_eq!(
            load_between(after, after, "sda", SAMPLE_TIME)
                .unwrap()
                .write_latency_ms,
            None
        );
    }
}
