//! Blocks the mount points of missing datasets with [guards](crate::storage::guard).

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use machine_plan::extensions::storage::StorageProblem;
use machine_plan::extensions::storage::zfs::{Mount, parse_mounts};

pub(super) use crate::storage::guard::is_blocked;
use crate::storage::guard::{block, unblock};

const GUARD_SOURCE: &str = "machined-pool-missing";

pub(super) fn read_mounts() -> anyhow::Result<Vec<Mount>> {
    let table = std::fs::read("/proc/self/mounts").context("cannot read the mount table")?;
    Ok(parse_mounts(&String::from_utf8_lossy(&table)))
}

/// Blocks these paths and removes all other guards. Returns a problem for each path that stays open.
pub(super) fn block_only(paths: &BTreeSet<String>) -> anyhow::Result<Vec<StorageProblem>> {
    // The source names the guarded path, because propagation may copy a guard to other paths.
    for Mount { source, path, .. } in read_mounts()? {
        if source == format!("{GUARD_SOURCE}:{path}")
            && !paths.contains(&path)
            && let Err(error) = unblock(Path::new(&path))
        {
            tracing::warn!("cannot unblock {path}: {error}");
        }
    }
    // Parents sort first, and their guards cover their children.
    let failures = paths.iter().filter_map(|path| {
        let error = block(Path::new(path), &format!("{GUARD_SOURCE}:{path}")).err()?;
        let message = format!("cannot block the mount point of a missing dataset: {error}");
        Some(StorageProblem::missing(
            path,
            &message,
            "stop the pods that use this path until the dataset is mounted",
        ))
    });
    Ok(failures.collect())
}

/// Returns the path as the mount table shows it, even if the path is blocked or does not exist.
pub(super) fn resolve(path: &str) -> String {
    let mut resolved = std::path::PathBuf::new();
    for part in Path::new(path) {
        resolved.push(part);
        if let Ok(target) = std::fs::read_link(&resolved) {
            let joined = resolved.with_file_name(target);
            resolved = std::fs::canonicalize(&joined).unwrap_or(joined);
        }
    }
    resolved.display().to_string()
}

#[cfg(test)]
mod tests {
    /// Tests that need permission to mount.
    mod real {
        use super::super::*;

        #[test]
        fn blocked_path_can_be_neither_used_nor_created_until_it_is_unblocked() {
            let folder = tempfile::tempdir().unwrap();
            let path = resolve(&format!("{}/tank", folder.path().display()));
            let child = format!("{path}/db");
            let problems = block_only(&[path.clone(), child.clone()].into()).unwrap();
            let (was_blocked, created) = (is_blocked(&path), std::fs::create_dir_all(&child));
            block_only(&BTreeSet::new()).unwrap();
            assert!(problems.is_empty(), "{problems:?}");
            assert!(was_blocked && created.is_err());
            std::fs::create_dir(&child).unwrap();
        }
    }
}
