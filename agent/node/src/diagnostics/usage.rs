//! Measures what uses the space below `/var`.
//!
//! The tree is split into items, such as one pod's volumes. The items are walked in turns, so that
//! one item with millions of files cannot use up the time of the others.

mod categories;
mod walk;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use machined_proto::v1::{GetHostUsageResponse, HostUsageCategory, HostUsageItem};

use super::MAX_LIST_ENTRIES;
use super::mounts::Mount;
use categories::Classifier;
use walk::TreeWalk;

/// The time for the walk. The rest of the 20 seconds is for starting the unit.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(17);

/// The minimum time per file, which caps the scan at 50,000 files per second. Some I/O schedulers
/// ignore the unit's idle priority, and etcd may be on the same disk.
const MIN_TIME_PER_FILE: Duration = Duration::from_micros(20);

const FILES_PER_TURN: u32 = 500;

const LARGEST_ITEMS: usize = 5;

/// The directories below `/var` that are measured even if they are on a separate local file system.
const SEPARATE_FILE_SYSTEMS: [&str; 4] = ["lib/containerd", "lib/etcd", "lib/kubelet", "log"];

/// A difference between used and counted space is reported if it is larger than this and than a
/// tenth of the used space.
const MIN_UNEXPLAINED_BYTES: u64 = 1 << 30;

pub(super) fn scan_usage(
    var: &Path,
    pod_logs: &Path,
    mounts: &[Mount],
    time_limit: Duration,
) -> anyhow::Result<GetHostUsageResponse> {
    let started = Instant::now();
    let space =
        rustix::fs::statvfs(var).with_context(|| format!("cannot read {}", var.display()))?;
    let is_measured = |mount: &&Mount| {
        mount.is_on_disk()
            && SEPARATE_FILE_SYSTEMS
                .iter()
                .any(|path| mount.path == var.join(path))
    };
    let skipped: HashSet<_> = mounts
        .iter()
        .filter(|mount| !is_measured(mount))
        .map(|mount| mount.path.as_path())
        .collect();
    let classifier = Classifier::new(var, pod_logs, mounts);
    let mut unfinished: VecDeque<_> = find_items(var, &classifier, &skipped)
        .into_iter()
        .map(TreeWalk::new)
        .collect();
    let mut walks = Vec::new();
    while started.elapsed() < time_limit
        && let Some(mut walk) = unfinished.pop_front()
    {
        let turn_started = Instant::now();
        let visited = walk.advance(FILES_PER_TURN, &skipped);
        std::thread::sleep((MIN_TIME_PER_FILE * visited).saturating_sub(turn_started.elapsed()));
        if visited < FILES_PER_TURN {
            walks.push(walk);
        } else {
            unfinished.push_back(walk);
        }
    }
    let describe = |cause: String, walks: Vec<&TreeWalk>| {
        let mut categories: Vec<_> = walks
            .iter()
            .map(|walk| classifier.classify(&walk.root).0)
            .collect();
        categories.sort_unstable();
        categories.dedup();
        (!walks.is_empty()).then(|| {
            format!(
                "{cause}, so these categories are larger than shown: {}",
                categories.join(", ")
            )
        })
    };
    let mut warnings = Vec::new();
    warnings.extend(describe(
        format!("the scan stopped after {} s", time_limit.as_secs()),
        unfinished.iter().collect(),
    ));
    walks.extend(unfinished);
    let with_gaps = walks.iter().filter(|walk| walk.has_gaps).collect();
    warnings.extend(describe(
        "some directories are unreadable or nested too deeply".to_owned(),
        with_gaps,
    ));
    let used = space
        .f_blocks
        .saturating_sub(space.f_bfree)
        .saturating_mul(space.f_frsize);
    let unexplained = used.saturating_sub(walks.iter().map(|walk| walk.bytes).sum());
    if warnings.is_empty() && unexplained > MIN_UNEXPLAINED_BYTES.max(used / 10) {
        warnings.push(format!(
            "at least {} MiB are used by no visible file: a process may keep a deleted file open, \
             or a mount may hide files",
            unexplained >> 20
        ));
    }
    Ok(GetHostUsageResponse {
        categories: sum_by_category(&walks, &classifier),
        bytes: space.f_blocks.saturating_mul(space.f_frsize),
        free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        warnings,
    })
}

/// Returns the paths that are measured separately, which together cover `directory`.
fn find_items(directory: &Path, classifier: &Classifier, skipped: &HashSet<&Path>) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .and_then(|entries| entries.take(MAX_LIST_ENTRIES + 1).collect());
    let entries: Vec<_> = entries.unwrap_or_default();
    if entries.is_empty() || entries.len() > MAX_LIST_ENTRIES {
        return vec![directory.to_owned()];
    }
    let entries = entries
        .iter()
        .filter(|entry| !skipped.contains(entry.path().as_path()));
    let items = entries.flat_map(|entry| {
        if classifier.is_split(&entry.path()) && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find_items(&entry.path(), classifier, skipped)
        } else {
            vec![entry.path()]
        }
    });
    items.collect()
}

fn sum_by_category(walks: &[TreeWalk], classifier: &Classifier) -> Vec<HostUsageCategory> {
    let mut categories = BTreeMap::<_, BTreeMap<_, HostUsageItem>>::new();
    for walk in walks {
        let (category, name) = classifier.classify(&walk.root);
        let item = categories
            .entry(category)
            .or_default()
            .entry(name.clone())
            .or_default();
        *item = HostUsageItem {
            name,
            bytes: item.bytes + walk.bytes,
            files: item.files + walk.files,
        };
    }
    let categories = categories.into_iter().map(|(name, items)| {
        let mut items: Vec<_> = items.into_values().collect();
        let bytes = items.iter().map(|item| item.bytes).sum();
        let files = items.iter().map(|item| item.files).sum();
        items.sort_by_key(|item| Reverse(item.bytes));
        // Empty files can use up the inodes of a file system.
        let most_files = items.iter().min_by_key(|item| Reverse(item.files)).cloned();
        items.truncate(LARGEST_ITEMS);
        let most_files = most_files.filter(|item| !items.contains(item));
        items.extend(most_files);
        HostUsageCategory {
            name: name.to_owned(),
            bytes,
            files,
            largest: items,
        }
    });
    let mut categories: Vec<_> = categories.collect();
    categories.sort_by_key(|category| Reverse(category.bytes));
    categories
}

#[cfg(test)]
mod tests;
