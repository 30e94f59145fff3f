//! Computes the states that a disk can be in after a process is killed or the power is cut between
//! any two steps.
//!
//! A killed process leaves the results of all its steps. After a power cut, each created, renamed
//! or removed directory entry is independently kept or lost, unless its directory was synced
//! afterwards. File contents are complete, half written or missing, unless the file was synced
//! afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::durable::steps::Step;

/// The directories in which the agent stores files.
const ROOTS: [&str; 3] = ["/etc", "/run", "/var/lib"];

/// A directory, file or symlink, with its mode and content.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Inode {
    Directory(u32),
    File(u32, Vec<u8>),
    Link(PathBuf),
}

/// A snapshot of a directory tree.
pub(crate) type Tree = BTreeMap<PathBuf, Inode>;

/// Reads the current contents of these directories.
pub(crate) fn read(roots: &[&Path]) -> Tree {
    let mut tree = Tree::new();
    let mut left: Vec<PathBuf> = roots.iter().map(|root| PathBuf::from(*root)).collect();
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            let metadata = std::fs::symlink_metadata(&path).unwrap();
            let mode = metadata.permissions().mode() & 0o7777;
            let kept = match metadata.file_type() {
                kind if kind.is_dir() => {
                    left.push(path.clone());
                    Inode::Directory(mode)
                }
                kind if kind.is_symlink() => Inode::Link(std::fs::read_link(&path).unwrap()),
                _ => Inode::File(mode, std::fs::read(&path).unwrap()),
            };
            tree.insert(path, kept);
        }
    }
    tree
}

/// Replaces the contents of these directories with `tree`.
pub(crate) fn restore(roots: &[&Path], tree: &Tree) {
    for root in roots {
        for entry in std::fs::read_dir(root).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.symlink_metadata().unwrap().is_dir() {
                std::fs::remove_dir_all(path).unwrap()
            } else {
                std::fs::remove_file(path).unwrap()
            }
        }
    }
    for (path, kept) in tree {
        let mode = match kept {
            Inode::Directory(mode) => {
                std::fs::create_dir(path).unwrap();
                *mode
            }
            Inode::File(mode, bytes) => {
                let mut file = std::fs::File::create(path).unwrap();
                std::io::Write::write_all(&mut file, bytes).unwrap();
                *mode
            }
            Inode::Link(target) => {
                std::os::unix::fs::symlink(target, path).unwrap();
                continue;
            }
        };
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }
}

/// Returns the machine's root directories.
pub(crate) fn roots() -> [&'static Path; 3] {
    ROOTS.map(Path::new)
}

/// Returns the disk state after a process is killed following these steps.
pub(crate) fn after_kill(before: &Tree, steps: &[Step]) -> Tree {
    let (mut disk, changes) = Disk::run(before, steps);
    for change in changes.iter().flatten() {
        disk.apply(change, 2);
    }
    disk.tree()
}

/// Returns every possible disk state after a power cut following these steps.
pub(crate) fn after_power_cut(before: &Tree, steps: &[Step]) -> BTreeSet<Tree> {
    let (disk, changes) = Disk::run(before, steps);
    let changes: Vec<&Change> = changes.iter().flatten().collect();
    let is_durable = |at: usize, change: &Change| {
        let synced = |id: usize| {
            let later = changes[at..].iter();
            later
                .filter(|c| matches!(c, Change::Sync(i) if *i == id))
                .count()
                > 0
        };
        match change {
            Change::Link(name, _) | Change::Unlink(name) => synced(name.0),
            // A rename is atomic across both directories, as journaling file systems guarantee.
            Change::Rename(from, to) => synced(from.0) || synced(to.0),
            Change::Write(id, _) => synced(*id),
            Change::Sync(_) => true,
        }
    };
    let certain: Vec<bool> = changes
        .iter()
        .enumerate()
        .map(|(at, change)| is_durable(at, change))
        .collect();
    let open: Vec<usize> = (0..changes.len()).filter(|at| !certain[*at]).collect();
    let outcomes = open.iter().map(|at| {
        if matches!(changes[*at], Change::Write(..)) {
            3
        } else {
            2
        }
    });
    let outcomes: Vec<usize> = outcomes.collect();
    let all: usize = outcomes.iter().product();
    assert!(
        all <= 4096,
        "too many disk states ({all}) after steps {steps:?}"
    );
    (0..all)
        .map(|mut which| {
            let mut level = vec![2; changes.len()];
            for (at, outcomes) in open.iter().zip(&outcomes) {
                // A directory entry is either kept or lost, never partly written.
                level[*at] = (which % outcomes) * if *outcomes == 2 { 2 } else { 1 };
                which /= outcomes;
            }
            let mut kept = disk.clone();
            for (change, level) in changes.iter().zip(level) {
                kept.apply(change, level);
            }
            kept.tree()
        })
        .collect()
}

/// A directory entry: the directory's inode number and a file name.
type Name = (usize, OsString);

/// A step, with its paths resolved to the inodes that existed when it ran.
enum Change {
    Link(Name, usize),
    Rename(Name, Name),
    Unlink(Name),
    Write(usize, Vec<u8>),
    Sync(usize),
}

#[derive(Clone, Default)]
struct Disk {
    names: BTreeMap<Name, usize>,
    inodes: Vec<Inode>,
    /// The inodes of parent directories that only lead to the snapshot and are not part of it.
    ancestors: BTreeSet<usize>,
}

impl Disk {
    /// Returns the initial disk and the change that each step makes, or `None` for a step without
    /// effect.
    fn run(before: &Tree, steps: &[Step]) -> (Self, Vec<Option<Change>>) {
        let mut disk = Self::default();
        disk.inodes.push(Inode::Directory(0o755));
        for root in ROOTS {
            disk.create_ancestors(Path::new(root));
        }
        for (path, kept) in before {
            if let Some(parent) = path.parent() {
                disk.create_ancestors(parent);
            }
            let name = disk.name(path).unwrap();
            disk.inodes.push(kept.clone());
            disk.names.insert(name, disk.inodes.len() - 1);
        }
        let mut now = disk.clone();
        let mut changes = Vec::new();
        for step in steps {
            let change = now.change(step);
            if let Some(change) = &change {
                now.apply(change, 2);
            }
            changes.push(change);
        }
        // Keep every inode that was ever created, but empty. Only the directory entries decide
        // which inodes survive.
        let made = now.inodes.split_off(disk.inodes.len()).into_iter();
        disk.inodes.extend(made.map(|kept| match kept {
            Inode::File(mode, _) => Inode::File(mode, Vec::new()),
            other => other,
        }));
        (disk, changes)
    }

    fn create_ancestors(&mut self, path: &Path) {
        if self.find(path).is_none() {
            self.create_ancestors(path.parent().unwrap());
            let name = self.name(path).unwrap();
            self.inodes.push(Inode::Directory(0o755));
            self.ancestors.insert(self.inodes.len() - 1);
            self.names.insert(name, self.inodes.len() - 1);
        }
    }

    fn find(&self, path: &Path) -> Option<usize> {
        let mut id = 0;
        for part in path.iter().skip(1) {
            id = *self.names.get(&(id, part.to_owned()))?;
        }
        Some(id)
    }

    fn name(&self, path: &Path) -> Option<Name> {
        Some((self.find(path.parent()?)?, path.file_name()?.to_owned()))
    }

    fn create(&mut self, path: &Path, inode: Inode) -> Option<Change> {
        let name = self.name(path);
        let name = name.unwrap_or_else(|| {
            panic!(
                "the parent directory of {} is not in the model",
                path.display()
            )
        });
        if self.names.contains_key(&name) {
            return None;
        }
        self.inodes.push(inode);
        Some(Change::Link(name, self.inodes.len() - 1))
    }

    fn change(&mut self, step: &Step) -> Option<Change> {
        match step {
            Step::CreateDirectory(path, mode) => self.create(path, Inode::Directory(*mode)),
            Step::Create(path, mode) => self.create(path, Inode::File(*mode, Vec::new())),
            Step::Link(path, target) => self.create(path, Inode::Link(target.clone())),
            Step::Write(path, bytes) => Some(Change::Write(self.find(path)?, bytes.clone())),
            Step::Sync(path) => Some(Change::Sync(self.find(path)?)),
            Step::Remove(path) => self.find(path).and(self.name(path)).map(Change::Unlink),
            Step::Rename(from, to) => {
                self.find(from)?;
                Some(Change::Rename(self.name(from)?, self.name(to)?))
            }
        }
    }

    /// Applies a change. `level` is 0 if the change is lost, 1 if half of its bytes are written,
    /// and 2 if it is kept.
    fn apply(&mut self, change: &Change, level: usize) {
        if level == 0 {
            return;
        }
        match change {
            Change::Link(name, id) => drop(self.names.insert(name.clone(), *id)),
            Change::Rename(from, to) => {
                if let Some(id) = self.names.remove(from) {
                    self.names.insert(to.clone(), id);
                }
            }
            Change::Unlink(name) => {
                let id = self.names.get(name).copied();
                // A directory that is not empty is not removed.
                if self.names.keys().all(|(parent, _)| Some(*parent) != id) {
                    self.names.remove(name);
                }
            }
            Change::Write(id, bytes) => {
                if let Inode::File(_, kept) = &mut self.inodes[*id] {
                    *kept = bytes[..bytes.len() * level / 2].to_owned();
                }
            }
            Change::Sync(_) => {}
        }
    }

    fn tree(&self) -> Tree {
        let mut tree = Tree::new();
        let mut left = vec![(0, PathBuf::from("/"))];
        while let Some((folder, path)) = left.pop() {
            let here = self
                .names
                .iter()
                .filter(|((parent, _), _)| *parent == folder);
            for ((_, name), id) in here {
                let path = path.join(name);
                if matches!(self.inodes[*id], Inode::Directory(_)) {
                    left.push((*id, path.clone()));
                }
                if !self.ancestors.contains(id) {
                    tree.insert(path, self.inodes[*id].clone());
                }
            }
        }
        tree
    }
}

#[test]
fn replaced_file_has_old_or_new_content_after_any_power_cut() {
    let steps = |path: &Path| {
        crate::durable::steps::record(usize::MAX);
        crate::durable::write_atomically(path, b"new!", 0o600).unwrap();
        crate::durable::steps::recorded()
    };
    let scratch = crate::testing::Scratch::new();
    let path = scratch.path().join("file");
    crate::durable::write_atomically(&path, b"old", 0o600).unwrap();
    let before = read(&[scratch.path()]);
    let steps = steps(&path);
    let content = |tree: &Tree| match tree.get(&path) {
        Some(Inode::File(_, bytes)) => String::from_utf8(bytes.clone()).unwrap(),
        other => format!("{other:?}"),
    };
    let mut found = BTreeSet::new();
    for count in 0..=steps.len() {
        found.extend(
            after_power_cut(&before, &steps[..count])
                .iter()
                .map(content),
        );
    }
    assert_eq!(found, ["new!", "old"].map(str::to_owned).into());
    let last: BTreeSet<_> = after_power_cut(&before, &steps)
        .iter()
        .map(content)
        .collect();
    assert_eq!(
        last,
        ["new!".to_owned()].into(),
        "a completed replacement must be durable"
    );
    // Check that the model detects missing syncs. Without the file's sync the content may be torn,
    // and without the directory's sync the old file may remain.
    let synced = |step: &Step| matches!(step, Step::Sync(_));
    let without_sync: Vec<_> = steps.iter().filter(|step| !synced(step)).cloned().collect();
    let torn: BTreeSet<_> = after_power_cut(&before, &without_sync)
        .iter()
        .map(content)
        .collect();
    assert_eq!(torn, ["", "ne", "new!", "old"].map(str::to_owned).into());
    assert_eq!(content(&after_kill(&before, &without_sync)), "new!");
}
