//! Reports the free space of the file systems that stop a node when they fill up.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use machine_plan::observed::{Probe, Room};

/// The mount points to check: the state partition, the etcd partition if there is one, and the two
/// in-memory file systems that pods are most likely to fill.
const PLACES: [&str; 4] = ["/var", "/var/lib/etcd", "/", "/etc"];

/// Returns the size and free space by mount point. Each file system is listed only once.
pub fn look() -> BTreeMap<String, Probe<Room>> {
    let (mut seen, mut found) = (Vec::new(), BTreeMap::new());
    for place in PLACES {
        let probe = match rustix::fs::statvfs(place) {
            Ok(facts) if seen.contains(&facts.f_fsid) => continue,
            Ok(facts) => {
                seen.push(facts.f_fsid);
                Probe::Seen(Room {
                    bytes: facts.f_blocks.saturating_mul(facts.f_frsize),
                    free_bytes: facts.f_bavail.saturating_mul(facts.f_frsize),
                    free_files: (facts.f_files > 0).then_some(facts.f_favail),
                })
            }
            Err(e) if std::io::Error::from(e).kind() == ErrorKind::NotFound => continue,
            Err(e) => Probe::Unreadable(e.to_string()),
        };
        found.insert(place.to_owned(), probe);
    }
    found
}
