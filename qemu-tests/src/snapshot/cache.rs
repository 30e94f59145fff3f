//! A cache of directories, keyed by their inputs and shared by tests that run at the same time.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use sha2::{Digest, Sha256};

/// Older entries are made again, long before a bootstrap token (24 hours) or a certificate in them expires.
const MAX_AGE: Duration = Duration::from_secs(12 * 3600);

/// The stages of one scenario take hours, and may be run on different days.
const MAX_CLUSTER_AGE: Duration = Duration::from_secs(4 * 24 * 3600);

/// Holds an entry's content. It gets this name only when it is complete.
const COMPLETE: &str = "complete";
const PARTIAL: &str = "partial";

/// A hash of all inputs of a cache entry.
pub(crate) struct Key(Sha256);

impl Key {
    pub(crate) fn new(kind: &str) -> Self {
        Self(Sha256::new()).with(kind)
    }

    pub(crate) fn with(mut self, input: impl AsRef<[u8]>) -> Self {
        // The length keeps ("ab", "c") apart from ("a", "bc").
        self.0.update(input.as_ref().len().to_le_bytes());
        self.0.update(input);
        self
    }

    pub(crate) fn with_file(self, path: &Path) -> anyhow::Result<Self> {
        let content = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
        Ok(self.with(content))
    }

    pub(super) fn finish(self) -> String {
        data_encoding::HEXLOWER.encode(&self.0.finalize()[..16])
    }
}

pub(super) struct Cache {
    root: PathBuf,
    /// How many entries are kept. The least recently used are deleted first.
    capacity: usize,
    max_age: Duration,
}

/// A complete entry. No other test changes or deletes it while this value exists.
pub(super) struct Entry {
    directory: PathBuf,
    lock: File,
}

impl Cache {
    /// Saved machines, which take up to 2 GB each.
    pub(super) fn machines(home: &Path) -> Self {
        Self::below(home, "machines", 6)
    }

    /// Saved clusters, which take several GB each. They outlast the test that saves them, so
    /// without `MACHINED_SNAPSHOTS` they are kept beside the tests' folders.
    pub(super) fn clusters() -> Self {
        Self {
            max_age: MAX_CLUSTER_AGE,
            ..Self::below(&crate::TestDir::parent(), "clusters", 4)
        }
    }

    /// Generated configs and keys.
    pub(super) fn files(home: &Path) -> Self {
        Self::below(home, "files", 32)
    }

    /// If `MACHINED_SNAPSHOTS` is unset or empty, the cache is inside the test's folder and lasts for one test.
    fn below(home: &Path, name: &str, capacity: usize) -> Self {
        let shared = std::env::var_os("MACHINED_SNAPSHOTS").filter(|path| !path.is_empty());
        let root = shared.map_or_else(|| home.join("snapshots"), PathBuf::from);
        Self {
            root: root.join(name),
            capacity,
            max_age: MAX_AGE,
        }
    }

    /// Returns the entry for `key`. If there is none, `create` writes it into an empty directory.
    pub(super) fn get_or_create(
        &self,
        key: Key,
        create: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Entry> {
        let entry = Entry::lock(self.root.join(key.finish()))?;
        if !entry.is_younger_than(self.max_age) {
            self.evict()?;
            let partial = entry.directory.join(PARTIAL);
            for leftover in [&entry.path(), &partial] {
                if leftover.exists() {
                    std::fs::remove_dir_all(leftover)?;
                }
            }
            std::fs::create_dir(&partial)?;
            create(&partial)?;
            std::fs::rename(&partial, entry.path())?;
        }
        entry.lock.set_modified(SystemTime::now())?;
        Ok(entry)
    }

    /// Deletes the entry for `key`, if there is one.
    pub(super) fn remove(&self, key: Key) -> anyhow::Result<()> {
        Entry::lock(self.root.join(key.finish()))?.remove()
    }

    /// Deletes entries that are expired, incomplete or beyond the capacity, unless they are in use.
    fn evict(&self) -> anyhow::Result<()> {
        let directories = std::fs::read_dir(&self.root)?.flatten();
        let mut unused: Vec<_> = directories
            .filter_map(|directory| Entry::try_lock(directory.path()))
            .collect();
        unused.sort_by_cached_key(|entry| {
            std::cmp::Reverse(entry.lock.metadata().and_then(|data| data.modified()).ok())
        });
        // One place is for the entry that is about to be created.
        let mut kept = 1;
        for entry in unused {
            if entry.is_younger_than(self.max_age) && kept < self.capacity {
                kept += 1;
            } else {
                entry.remove()?;
            }
        }
        Ok(())
    }
}

impl Entry {
    /// Waits while another test holds the entry. That test's own deadlines limit the wait.
    fn lock(directory: PathBuf) -> anyhow::Result<Self> {
        loop {
            std::fs::create_dir_all(&directory)
                .with_context(|| format!("create {}", directory.display()))?;
            let lock = match File::open(&directory) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            if lock.try_lock().is_err() {
                eprintln!(
                    "waiting for another test to release {}",
                    directory.display()
                );
                lock.lock()?;
            }
            if is_same_directory(&lock, &directory) {
                return Ok(Self { directory, lock });
            }
        }
    }

    fn try_lock(directory: PathBuf) -> Option<Self> {
        let lock = File::open(&directory).ok()?;
        lock.try_lock().ok()?;
        is_same_directory(&lock, &directory).then_some(Self { directory, lock })
    }

    fn is_younger_than(&self, max_age: Duration) -> bool {
        let created = self.path().metadata().and_then(|data| data.modified());
        created.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < max_age))
    }

    /// The directory with the entry's content.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.join(COMPLETE)
    }

    pub(super) fn remove(self) -> anyhow::Result<()> {
        // An interrupted deletion must not leave a part of the content under its final name.
        let _ = std::fs::rename(self.path(), self.directory.join(PARTIAL));
        std::fs::remove_dir_all(&self.directory)
            .with_context(|| format!("remove {}", self.directory.display()))
    }
}

/// False if the previous holder of the lock deleted the directory.
fn is_same_directory(opened: &File, path: &Path) -> bool {
    match (opened.metadata(), path.metadata()) {
        (Ok(opened), Ok(current)) => opened.ino() == current.ino(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::put;

    fn cache(folder: &tempfile::TempDir) -> Cache {
        Cache {
            root: folder.path().to_owned(),
            capacity: 2,
            max_age: MAX_AGE,
        }
    }

    /// Requests the entry `name`, which gets `text` if it has to be created. Returns the entry's text.
    fn get(cache: &Cache, name: &str, text: &str) -> String {
        let entry = cache.get_or_create(Key::new(name), |folder| put(&folder.join("file"), text));
        std::fs::read_to_string(entry.unwrap().path().join("file")).unwrap()
    }

    #[test]
    fn an_entry_is_reused_only_for_the_same_inputs() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        assert_eq!(get(&cache, "a", "first"), "first");
        assert_eq!(get(&cache, "a", "second"), "first");
        assert_eq!(get(&cache, "b", "third"), "third");
        assert_ne!(
            Key::new("ab").with("c").finish(),
            Key::new("a").with("bc").finish()
        );
    }

    #[test]
    fn a_failed_creation_is_not_reused() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        let failed = cache.get_or_create(Key::new("a"), |folder| {
            put(&folder.join("file"), "half")?;
            anyhow::bail!("interrupted")
        });
        assert!(failed.is_err());
        assert_eq!(get(&cache, "a", "whole"), "whole");
    }

    #[test]
    fn a_removed_entry_is_created_again() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        cache.remove(Key::new("a")).unwrap();
        get(&cache, "a", "old");
        cache.remove(Key::new("a")).unwrap();
        assert_eq!(get(&cache, "a", "new"), "new");
    }

    #[test]
    fn an_expired_entry_is_created_again() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        get(&cache, "a", "old");
        let content = cache.root.join(Key::new("a").finish()).join(COMPLETE);
        let content = File::open(content).unwrap();
        content.set_modified(SystemTime::now() - MAX_AGE).unwrap();
        assert_eq!(get(&cache, "a", "new"), "new");
    }

    #[test]
    fn the_least_recently_used_entry_is_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        for name in ["a", "b", "a", "c"] {
            get(&cache, name, "old");
        }
        assert_eq!(get(&cache, "a", "new"), "old");
        assert_eq!(get(&cache, "b", "new"), "new");
    }

    #[test]
    fn an_entry_in_use_is_not_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let cache = cache(&folder);
        let held = cache.get_or_create(Key::new("held"), |_| Ok(())).unwrap();
        for name in ["a", "b", "c"] {
            get(&cache, name, "text");
        }
        assert!(held.path().is_dir());
    }

    #[test]
    fn concurrent_tests_create_an_entry_once() {
        let folder = tempfile::tempdir().unwrap();
        let (cache, created) = (cache(&folder), AtomicUsize::new(0));
        let create = |_: &Path| {
            created.fetch_add(1, Ordering::SeqCst);
            Ok(())
        };
        std::thread::scope(|threads| {
            for _ in 0..8 {
                threads.spawn(|| drop(cache.get_or_create(Key::new("a"), create).unwrap()));
            }
        });
        assert_eq!(created.into_inner(), 1);
    }
}
