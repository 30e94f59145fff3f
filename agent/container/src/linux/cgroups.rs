//! Gives a machine its own cgroups, below the launcher's.

use std::io::ErrorKind;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::helper::write_file;

/// The start of the name of every machine's cgroup. No other cgroup is ever removed.
const NAME_PREFIX: &str = "machined-";

/// The controllers without which kubelet does not start.
const V2_CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];
const V1_CONTROLLERS: [&str; 6] = ["cpu", "cpuacct", "cpuset", "memory", "pids", "name=systemd"];

/// The files that the machine needs to manage its cgroup. The cgroup's limits stay the host's.
const DELEGATED_FILES: [&str; 6] = [
    ".",
    "cgroup.procs",
    "cgroup.subtree_control",
    "cgroup.threads",
    "cgroup.clone_children",
    "tasks",
];

/// The environment variable that names a cgroup v2 directory for the machines' cgroups.
const PARENT_VARIABLE: &str = "MACHINECTL_CGROUP";

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// This process's cgroup in one hierarchy.
#[derive(Debug, PartialEq, Eq)]
struct Hierarchy {
    /// The controllers of a cgroup v1 hierarchy, separated by commas. Empty for cgroup v2.
    controllers: String,
    own_cgroup: PathBuf,
}

/// The hierarchies that machines use: those of cgroup v1 if they have the memory controller, and
/// otherwise that of cgroup v2.
pub struct HostCgroups(Vec<Hierarchy>);

impl HostCgroups {
    /// Finds this process's cgroups.
    pub fn read() -> anyhow::Result<Self> {
        let read = |path| std::fs::read(path).with_context(|| format!("cannot read {path}"));
        let (cgroups, mounts) = (read("/proc/self/cgroup")?, read("/proc/self/mountinfo")?);
        let [cgroups, mounts] = [&cgroups, &mounts].map(|bytes| String::from_utf8_lossy(bytes));
        let mut host = Self::parse(&cgroups, &mounts);
        if let Some(parent) = delegated_parent().filter(|_| host.v2_cgroup().is_some()) {
            ensure!(
                parent.is_absolute(),
                "{PARENT_VARIABLE} is not an absolute path"
            );
            host.0[0].own_cgroup = parent;
        }
        Ok(host)
    }

    fn parse(cgroups: &str, mountinfo: &str) -> Self {
        let hierarchy = |line: &str| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let mut mounts = mountinfo.lines();
            Some(Hierarchy {
                own_cgroup: mounts.find_map(|mount| path_in_mount(mount, controllers, path))?,
                controllers: controllers.to_owned(),
            })
        };
        let mut all = Self(cgroups.lines().filter_map(hierarchy).collect());
        let is_v1 = all.has_v1_controller("memory");
        all.0.retain(|one| one.controllers.is_empty() != is_v1);
        all
    }

    fn has_v1_controller(&self, name: &str) -> bool {
        let mut all = self.0.iter().flat_map(|one| one.controllers.split(','));
        all.any(|controller| controller == name)
    }

    fn v2_cgroup(&self) -> Option<&Path> {
        let first = self.0.first().filter(|one| one.controllers.is_empty());
        first.map(|one| one.own_cgroup.as_path())
    }

    /// Whether systemd must give the launcher a scope. With cgroup v2, a cgroup that has other
    /// processes cannot pass controllers to a child.
    pub fn needs_scope(&self) -> bool {
        self.v2_cgroup().is_some()
            && Path::new("/run/systemd/system").is_dir()
            && delegated_parent().is_none()
    }

    /// Describes the requirement that the host's cgroups do not meet, if there is one.
    pub fn missing_requirement(&self) -> Option<String> {
        let Some(own) = self.v2_cgroup() else {
            let mut missing = V1_CONTROLLERS.to_vec();
            missing.retain(|name| !self.has_v1_controller(name));
            return (!missing.is_empty()).then(|| {
                format!(
                    "cgroups: these hierarchies are not mounted: {}",
                    missing.join(", ")
                )
            });
        };
        let (file, hint) = if self.needs_scope() {
            ("/sys/fs/cgroup/cgroup.controllers".into(), String::new())
        } else {
            let hint =
                format!("; set {PARENT_VARIABLE} to a cgroup that passes them to its children");
            (own.join("cgroup.subtree_control"), hint)
        };
        let enabled = std::fs::read_to_string(&file).unwrap_or_default();
        let mut missing = V2_CONTROLLERS.to_vec();
        missing.retain(|name| !enabled.split_whitespace().any(|one| one == *name));
        (!missing.is_empty()).then(|| {
            let missing = missing.join(", ");
            format!(
                "cgroup v2 controllers: {} lacks {missing}{hint}",
                file.display()
            )
        })
    }

    /// Moves the launcher to a child of its new scope, and enables the scope's controllers.
    pub fn prepare_scope(&self) -> anyhow::Result<()> {
        let Some(scope) = self.v2_cgroup().filter(|_| self.needs_scope()) else {
            return Ok(());
        };
        let processes = std::fs::read_to_string(scope.join("cgroup.procs"))?;
        ensure!(
            processes.trim() == std::process::id().to_string(),
            "the launcher shares the cgroup {} with other processes",
            scope.display()
        );
        std::fs::create_dir(scope.join("launcher"))
            .context("cannot create the launcher's cgroup")?;
        write_file(scope.join("launcher/cgroup.procs"), "0")?;
        let available = std::fs::read_to_string(scope.join("cgroup.controllers"))?;
        let enable = |name| write_file(scope.join("cgroup.subtree_control"), format!("+{name}"));
        available.split_whitespace().try_for_each(enable)
    }

    /// Returns the controllers of each hierarchy, in the form of [`Hierarchy::controllers`].
    pub fn controllers(&self) -> Vec<String> {
        self.0.iter().map(|one| one.controllers.clone()).collect()
    }

    /// Creates a machine's cgroups for `owner`, and moves the process `pid` into them. The paths are
    /// first written to `record`, for [`remove_recorded`].
    pub fn create(&self, uuid: &str, owner: u32, pid: i32, record: &Path) -> anyhow::Result<()> {
        let path_of = |one: &Hierarchy| one.own_cgroup.join(format!("{NAME_PREFIX}{uuid}"));
        let lines = self
            .0
            .iter()
            .map(|one| format!("{}\n", path_of(one).display()));
        write_file(record, lines.collect::<String>())?;
        for hierarchy in &self.0 {
            let path = path_of(hierarchy);
            let create = || {
                std::fs::create_dir(&path)?;
                // A new cpuset of cgroup v1 has no CPUs and no memory.
                if hierarchy
                    .controllers
                    .split(',')
                    .any(|name| name == "cpuset")
                {
                    for name in ["cpuset.cpus", "cpuset.mems"] {
                        write_file(
                            path.join(name),
                            std::fs::read(hierarchy.own_cgroup.join(name))?,
                        )?;
                    }
                }
                let files = DELEGATED_FILES.map(|name| path.join(name));
                for file in files.iter().filter(|file| file.exists()) {
                    chown(file, Some(owner), Some(owner))?;
                }
                write_file(path.join("cgroup.procs"), pid.to_string())
            };
            create().with_context(|| format!("cannot create the cgroup {}", path.display()))?;
        }
        Ok(())
    }
}

/// Returns the cgroup that the user has set aside for the machines. In a container with cgroup v2, no
/// process's own cgroup can pass controllers to a child, and there is no systemd to create one.
fn delegated_parent() -> Option<PathBuf> {
    let value = std::env::var_os(PARENT_VARIABLE);
    value.filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the directory of the cgroup `path`, if this line of `mountinfo` mounts its hierarchy.
fn path_in_mount(mount: &str, controllers: &str, path: &str) -> Option<PathBuf> {
    let (fields, file_system) = mount.split_once(" - ")?;
    let (mut fields, mut file_system) = (fields.split(' '), file_system.split(' '));
    let (root, mount_point) = (fields.nth(3)?, fields.next()?);
    let (kind, options) = (file_system.next()?, file_system.nth(1)?);
    let matches = match controllers.split(',').next() {
        None | Some("") => kind == "cgroup2",
        Some(first) => kind == "cgroup" && options.split(',').any(|option| option == first),
    };
    let below_root = Path::new(path).strip_prefix(root).ok()?;
    matches.then(|| Path::new(mount_point).join(below_root))
}

/// Kills the processes in the cgroups that `record` lists, and removes the cgroups and the record.
pub fn remove_recorded(record: &Path) -> anyhow::Result<()> {
    let text = match std::fs::read_to_string(record) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        text => text.with_context(|| format!("cannot read {}", record.display()))?,
    };
    let started = Instant::now();
    for path in text
        .lines()
        .map(Path::new)
        .filter(|path| is_machine_cgroup(path))
    {
        while let Err(error) = remove_tree(path) {
            ensure!(
                started.elapsed() < REMOVAL_TIMEOUT,
                "cannot remove the cgroup {}: {error}",
                path.display()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    std::fs::remove_file(record).with_context(|| format!("cannot remove {}", record.display()))
}

/// Guards against a record that a crash has cut off within a path.
fn is_machine_cgroup(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let uuid = name.and_then(|name| name.strip_prefix(NAME_PREFIX));
    uuid.is_some_and(|uuid| uuid.len() == 36)
}

fn remove_tree(cgroup: &Path) -> std::io::Result<()> {
    let entries = match std::fs::read_dir(cgroup) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let processes = std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    for pid in processes
        .lines()
        .filter_map(|line| Pid::from_raw(line.parse().ok()?))
    {
        // The process may have just exited.
        let _ = kill_process(pid, Signal::KILL);
    }
    // A frozen process of cgroup v1 does not die. Other hierarchies have no such file.
    if cgroup.join("freezer.state").exists() {
        let _ = write_file(cgroup.join("freezer.state"), "THAWED");
    }
    let children = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir());
    let removed: Vec<_> = children.map(|child| remove_tree(&child)).collect();
    removed.into_iter().collect::<std::io::Result<()>>()?;
    std::fs::remove_dir(cgroup)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID_MOUNTS: &str = "\
        30 24 0:26 / /sys/fs/cgroup/unified rw shared:5 - cgroup2 cgroup2 rw\n\
        31 24 0:27 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
        32 24 0:28 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
        33 24 0:29 /outer /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";

    #[test]
    fn hybrid_host_uses_its_v1_hierarchies_and_names_the_missing_ones() {
        let cgroups = "4:memory:/outer/a:b\n3:cpu,cpuacct:/user\n2:cpuset:/\n1:pids:/\n0::/user\n";
        let host = HostCgroups::parse(cgroups, HYBRID_MOUNTS);
        let paths: Vec<_> = host.0.iter().map(|one| &one.own_cgroup).collect();
        let expected = ["memory/a:b", "cpu,cpuacct/user", "cpuset"];
        let expected = expected.map(|path| Path::new("/sys/fs/cgroup").join(path));
        assert_eq!(paths, expected.iter().collect::<Vec<_>>());
        assert!(!host.needs_scope());
        assert_eq!(
            host.missing_requirement().unwrap(),
            "cgroups: these hierarchies are not mounted: pids, name=systemd"
        );
    }

    #[test]
    fn host_without_a_v1_memory_controller_uses_cgroup_v2() {
        let host = HostCgroups::parse("2:cpuset:/\n0::/user\n", HYBRID_MOUNTS);
        assert_eq!(
            host.v2_cgroup(),
            Some(Path::new("/sys/fs/cgroup/unified/user"))
        );
        assert_eq!(host.controllers(), [""]);
    }

    #[test]
    fn only_directories_with_a_machines_name_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let own = format!("machined-{}", "0".repeat(36));
        let paths =
            [own.as_str(), "machined-0", "user.slice"].map(|name| directory.path().join(name));
        let mut record = String::new();
        for path in &paths {
            std::fs::create_dir_all(path.join("child")).unwrap();
            record += &format!("{}\n", path.display());
        }
        let record_file = directory.path().join("record");
        write_file(&record_file, record).unwrap();
        remove_recorded(&record_file).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, true, true]);
        assert!(!record_file.exists());
    }
}
