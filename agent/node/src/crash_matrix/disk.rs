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
pub(crate) enum AtPath {
    Folder(u32),
    File(u32, Vec<u8>),
    Link(PathBuf),
}

/// A snapshot of a directory tree.
pub(crate) type Tree = BTreeMap<PathBuf, AtPath>;

/// Reads the current contents of these directories.
pub(crate) fn read(roots: &[&Path]) -> Tree {
    let mut tree = Tree::new();
    let mut left: Vec<PathBuf> = roots.iter().map(|root| PathBuf::from(*root)).collect();
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            let facts = std::fs::symlink_metadata(&path).unwrap();
            let mode = facts.permissions().mode() & 0o7777;
            let kept = match facts.file_type() {
                kind if kind.is_dir() => {
                    left.push(path.clone());
                    AtPath::Folder(mode)
                }
                kind if kind.is_symlink() => AtPath::Link(std::fs::read_link(&path).unwrap()),
                _ => AtPath::File(mode, std::fs::read(&path).unwrap()),
            };
            tree.insert(path, kept);
        }
    }
    tree
}

/// Replaces the contents of these directories with `tree`.
pub(crate) fn put(roots: &[&Path], tree: &Tree) {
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
            AtPath::Folder(mode) => {
                std::fs::create_dir(path).unwrap();
                *mode
            }
            AtPath::File(mode, bytes) => {
                let mut file = std::fs::File::create(path).unwrap();
                std::io::Write::write_all(&mut file, bytes).unwrap();
                *mode
            }
            AtPath::Link(target) => {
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
pub(crate) fn killed(before: &Tree, steps: &[Step]) -> Tree {
    let (mut disk, changes) = Disk::run(before, steps);
    for change in changes.iter().flatten() {
        disk.apply(change, 2);
    }
    disk.tree()
}

/// Returns every possible disk state after a power cut following these steps.
pub(crate) fn cut(before: &Tree, steps: &[Step]) -> BTreeSet<Tree> {
    let (disk, changes) = Disk::run(before, steps);
    let changes: Vec<&Change> = changes.iter().flatten().collect();
    let lasts = |at: usize, change: &Change| {
        let synced = |id: usize| {
            let later = changes[at..].iter();
            later
                .filter(|c| matches!(c, Change::Sync(i) if *i == id))
                .count()
                > 0
        };
        match change {
            Change::Enter(name, _) | Change::Leave(name) => synced(name.0),
            // A rename is atomic across both directories, as journaling file systems guarantee.
            Change::Move(from, to) => synced(from.0) || synced(to.0),
            Change::Fill(id, _) => synced(*id),
            Change::Sync(_) => true,
        }
    };
    let certain: Vec<bool> = changes
        .iter()
        .enumerate()
        .map(|(at, change)| lasts(at, change))
        .collect();
    let open: Vec<usize> = (0..changes.len()).filter(|at| !certain[*at]).collect();
    let ways = open.iter().map(|at| {
        if matches!(changes[*at], Change::Fill(..)) {
            3
        } else {
            2
        }
    });
    let ways: Vec<usize> = ways.collect();
    let all: usize = ways.iter().product();
    assert!(all <= 4096, "too many disk states ({all}) after steps {steps:?}");
    (0..all)
        .map(|mut which| {
            let mut level = vec![2; changes.len()];
            for (at, ways) in open.iter().zip(&ways) {
                // A directory entry is either kept or lost, never partly written.
                level[*at] = (which % ways) * if *ways == 2 { 2 } else { 1 };
                which /= ways;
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
    Enter(Name, usize),
    Move(Name, Name),
    Leave(Name),
    Fill(usize, Vec<u8>),
    Sync(usize),
}

#[derive(Clone, Default)]
struct Disk {
    names: BTreeMap<Name, usize>,
    things: Vec<AtPath>,
    /// The inodes of parent directories that only lead to the snapshot and are not part of it.
    way: BTreeSet<usize>,
}

impl Disk {
    /// Returns the initial disk and the change that each step makes, or `None` for a step without
    /// effect.
    fn run(before: &Tree, steps: &[Step]) -> (Self, Vec<Option<Change>>) {
        let mut disk = Self::default();
        disk.things.push(AtPath::Folder(0o755));
        for root in ROOTS {
            disk.folders(Path::new(root));
        }
        for (path, kept) in before {
            if let Some(above) = path.parent() {
                disk.folders(above);
            }
            let name = disk.name(path).unwrap();
            disk.things.push(kept.clone());
            disk.names.insert(name, disk.things.len() - 1);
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
        let made = now.things.split_off(disk.things.len()).into_iter();
        disk.things.extend(made.map(|kept| match kept {
            AtPath::File(mode, _) => AtPath::File(mode, Vec::new()),
            other => other,
        }));
        (disk, changes)
    }

    fn folders(&mut self, path: &Path) {
        if self.find(path).is_none() {
            self.folders(path.parent().unwrap());
            let name = self.name(path).unwrap();
            self.things.push(AtPath::Folder(0o755));
            self.way.insert(self.things.len() - 1);
            self.names.insert(name, self.things.len() - 1);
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

    fn enter(&mut self, path: &Path, thing: AtPath) -> Option<Change> {
        let name = self.name(path);
        let name = name.unwrap_or_else(|| panic!("the parent directory of {} is not in the model", path.display()));
        if self.names.contains_key(&name) {
            return None;
        }
        self.things.push(thing);
        Some(Change::Enter(name, self.things.len() - 1))
    }

    fn change(&mut self, step: &Step) -> Option<Change> {
        match step {
            Step::Make(path, mode) => self.enter(path, AtPath::Folder(*mode)),
            Step::Create(path, mode) => self.enter(path, AtPath::File(*mode, Vec::new())),
            Step::Link(path, target) => self.enter(path, AtPath::Link(target.clone())),
            Step::Write(path, bytes) => Some(Change::Fill(self.find(path)?, bytes.clone())),
            Step::Sync(path) => Some(Change::Sync(self.find(path)?)),
            Step::Remove(path) => self.find(path).and(self.name(path)).map(Change::Leave),
            Step::Rename(from, to) => {
                self.find(from)?;
                Some(Change::Move(self.name(from)?, self.name(to)?))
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
            Change::Enter(name, id) => drop(self.names.insert(name.clone(), *id)),
            Change::Move(from, to) => {
                if let Some(id) = self.names.remove(from) {
                    self.names.insert(to.clone(), id);
                }
            }
            Change::Leave(name) => {
                let id = self.names.get(name).copied();
                // A directory that is not empty is not removed.
                if self.names.keys().all(|(above, _)| Some(*above) != id) {
                    self.names.remove(name);
                }
            }
            Change::Fill(id, bytes) => {
                if let AtPath::File(_, kept) = &mut self.things[*id] {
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
            let here = self.names.iter().filter(|((above, _), _)| *above == folder);
            for ((_, name), id) in here {
                let path = path.join(name);
                if matches!(self.things[*id], AtPath::Folder(_)) {
                    left.push((*id, path.clone()));
                }
                if !self.way.contains(id) {
                    tree.insert(path, self.things[*id].clone());
                }
            }
        }
        tree
    }
}

#[test]
fn a_replaced_file_is_the_old_or_the_new_and_nothing_else() {
    let steps = |path: &Path| {
        crate::durable::steps::record(usize::MAX);
        crate::durable::replace(path, b"new!", 0o600).unwrap();
        crate::durable::steps::recorded()
    };
    let scratch = crate::testing::Scratch::new();
    let path = scratch.path().join("file");
    crate::durable::replace(&path, b"old", 0o600).unwrap();
    let before = read(&[scratch.path()]);
    let steps = steps(&path);
    let there = |tree: &Tree| match tree.get(&path) {
        Some(AtPath::File(_, bytes)) => String::from_utf8(bytes.clone()).unwrap(),
        other => format!("{other:?}"),
    };
    let mut found = BTreeSet::new();
    for count in 0..=steps.len() {
        found.extend(cut(&before, &steps[..count]).iter().map(there));
    }
    assert_eq!(found, ["new!", "old"].map(str::to_owned).into());
    let last: BTreeSet<_> = cut(&before, &steps).iter().map(there).collect();
    assert_eq!(
        last,
        ["new!".to_owned()].into(),
        "a completed replacement must be durable"
    );
    // Check that the model detects missing syncs. Without the file's sync the content may be torn,
    // and without the directory's sync the old file may remain.
    let synced = |step: &Step| matches!(step, Step::Sync(_));
    let careless: Vec<_> = steps.iter().filter(|step| !synced(step)).cloned().collect();
    let torn: BTreeSet<_> = cut(&before, &careless).iter().map(there).collect();
    assert_eq!(torn, ["", "ne", "new!", "old"].map(str::to_owned).into());
    assert_eq!(there(&killed(&before, &careless)), "new!");
}
