//! Reports the free space of the file systems that stop a node when they fill up.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use machine_plan::health::probe::Probe;
use machine_plan::storage::disk_space::FileSystemSpace;

/// The mount points to check: the state partition, the etcd partition if there is one, and the two
/// in-memory file systems that pods are most likely to fill.
const MOUNT_POINTS: [&str; 4] = ["/var", "/var/lib/etcd", "/", "/etc"];

/// Returns the size and free space by mount point. Each file system is listed only once.
pub fn observe_disk_space() -> BTreeMap<String, Probe<FileSystemSpace>> {
    let (mut seen, mut found) = (Vec::new(), BTreeMap::new());
    for mount_point in MOUNT_POINTS {
        let probe = match rustix::fs::statvfs(mount_point) {
            Ok(stats) if seen.contains(&stats.f_fsid) => continue,
            Ok(stats) => {
                seen.push(stats.f_fsid);
                Probe::Seen(FileSystemSpace {
                    bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
                    free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
                    free_files: (stats.f_files > 0).then_some(stats.f_favail),
                })
            }
            Err(e) if std::io::Error::from(e).kind() == ErrorKind::NotFound => continue,
            Err(e) => Probe::Unreadable(e.to_string()),
        };
        found.insert(mount_point.to_owned(), probe);
    }
    found
}
