//! Creates a machine's namespaces and root file system, and starts the image's systemd.
//!
//! The launcher starts this process in the staging directory, which has the mounted volumes. The
//! process gives up the host's root, creates the namespaces, forks PID 1 and prints its PID. PID 1
//! waits on standard input until the launcher has mapped its IDs and sent a [`BootSetup`].

use std::fs::{File, OpenOptions, Permissions};
use std::io::Read;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, bail, ensure};
use machine_plan::storage::container::RUNTIME_DIR;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::{self, ForkResult, Gid, Uid};
use rustix::mount::{
    self, MountFlags, MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change,
};
use rustix::thread::{capabilities, set_capabilities};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::boot_files::{BootFile, CMDLINE_FILE, CREDENTIALS_DIR};
use super::helper::{self, write_file};
use super::sys;

pub const ROLE: &str = "init";

// The directories in the staging directory.
pub const USR_DIR: &str = "usr";
pub const STATE_DIR: &str = "state";
pub const ETCD_DIR: &str = "etcd";
/// The directory that the machine sees as [`RUNTIME_DIR`].
pub const SHARED_DIR: &str = "shared";
pub const ROOT_DIR: &str = "root";

/// The image's replacements for the units that need hardware, relative to `/usr`.
pub const CONTAINER_UNITS_DIR: &str = "share/machined/container";

/// This process exits with this number plus the signal that ended PID 1.
pub const SIGNAL_EXIT_BASE: u8 = 128;

/// The parts of sysfs that describe the host's disks, firmware and cloud. The machine sees them empty.
const HIDDEN_SYSFS_DIRS: [&str; 6] = [
    "sys/block",
    "sys/class/block",
    "sys/dev/block",
    "sys/firmware",
    "sys/class/dmi",
    "sys/devices/virtual/dmi",
];

const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];

pub const NO_PROGRAMS: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// The parameters with which PID 1 starts systemd.
#[derive(Serialize, Deserialize)]
pub struct BootSetup {
    pub uuid: String,
    /// The host's pseudo-terminal that becomes `/dev/console`.
    pub console: PathBuf,
    /// The controllers of each cgroup v1 hierarchy, or one empty entry for cgroup v2.
    pub cgroup_controllers: Vec<String>,
    pub files: Vec<BootFile>,
    pub systemd_arguments: Vec<String>,
}

/// Runs one boot. The only argument is the host's ID for the machine's root.
pub fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let first_host_id: u32 = arguments.first().map_or("", String::as_str).parse()?;
    ensure!(
        first_host_id != 0,
        "a machine's root must not be the host's root"
    );
    enter_namespaces(first_host_id).context("cannot create the machine's namespaces")?;
    let ForkResult::Parent { child } = sys::fork_after_unshare()? else {
        return Err(start_systemd());
    };
    helper::report_to_caller(&child.to_string());
    // The launcher's pipe then ends when PID 1 executes systemd, or after PID 1's error message.
    unistd::dup2_stdout(std::io::stderr())?;
    Ok(match waitpid(child, None)? {
        WaitStatus::Signaled(_, signal, _) => ExitCode::from(SIGNAL_EXIT_BASE + signal as u8),
        WaitStatus::Exited(_, 0) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

fn enter_namespaces(first_host_id: u32) -> anyhow::Result<()> {
    // The kernel charges a namespace's inotify instances and processes to the user who created it, so
    // change the user first. Some hosts allow user namespaces only with CAP_SYS_ADMIN, so keep that.
    let (user, group) = (Uid::from_raw(first_host_id), Gid::from_raw(first_host_id));
    prctl::set_keepcaps(true)?;
    unistd::setgroups(&[])?;
    unistd::setresgid(group, group, group)?;
    unistd::setresuid(user, user, user)?;
    let mut sets = capabilities(None)?;
    sets.effective = sets.permitted;
    set_capabilities(None, sets)?;
    unshare(
        CloneFlags::CLONE_NEWUSER
            | CloneFlags::CLONE_NEWNET
            | CloneFlags::CLONE_NEWPID
            | CloneFlags::CLONE_NEWUTS
            | CloneFlags::CLONE_NEWIPC,
    )?;
    // The change of user has cleared both settings.
    prctl::set_dumpable(true)?;
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    sys::leave_session_keyring()?;
    start_uptime_at_zero()
}

/// Gives the machine its own uptime, which the agent uses to tell a recent boot.
fn start_uptime_at_zero() -> anyhow::Result<()> {
    const CLONE_NEWTIME: CloneFlags = CloneFlags::from_bits_retain(0x80);
    unshare(CLONE_NEWTIME)?;
    let monotonic = clock_gettime(ClockId::CLOCK_MONOTONIC)?.tv_sec();
    let boottime = clock_gettime(ClockId::CLOCK_BOOTTIME)?.tv_sec();
    let offsets = format!("monotonic -{monotonic} 0\nboottime -{boottime} 0\n");
    write_file("/proc/self/timens_offsets", offsets)
}

/// Runs as PID 1, and returns only an error.
fn start_systemd() -> anyhow::Error {
    let prepare = || {
        // If the launcher has died before this call, standard input is empty.
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        let mut input = Zeroizing::new(Vec::new());
        std::io::stdin().read_to_end(&mut input)?;
        let setup: BootSetup =
            serde_json::from_slice(&input).context("the launcher cancelled the boot")?;
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWCGROUP)?;
        unistd::setsid()?;
        unistd::sethostname("localhost")?;
        build_root(&setup).context("cannot build the machine's root file system")?;
        let console = OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/console")?;
        let mut systemd = Command::new("/usr/lib/systemd/systemd");
        systemd
            .args(&setup.systemd_arguments)
            .env_clear()
            .env("container", "machined")
            .env("container_uuid", &setup.uuid)
            .env(
                "CREDENTIALS_DIRECTORY",
                Path::new("/").join(CREDENTIALS_DIR),
            )
            .env("TERM", "dumb")
            .stdin(console.try_clone()?)
            .stdout(console.try_clone()?)
            .stderr(console);
        anyhow::Ok(systemd)
    };
    match prepare() {
        Ok(mut systemd) => anyhow::Error::new(systemd.exec()).context("cannot start systemd"),
        Err(error) => error,
    }
}

/// Builds the same root as `image/initrd/init`, and makes it the only visible file system.
fn build_root(setup: &BootSetup) -> anyhow::Result<()> {
    mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    mount_new("tmpfs", ROOT_DIR, MountFlags::empty(), "mode=755,size=25%")?;
    std::env::set_current_dir(ROOT_DIR)?;
    let no_devices = MountFlags::NOSUID | MountFlags::NODEV;
    for (path, mode) in [("etc", "755"), ("run", "755"), ("tmp", "1777")] {
        mount_new("tmpfs", path, no_devices, &format!("mode={mode},size=25%"))?;
    }
    for (source, target) in [
        (USR_DIR, "usr"),
        (STATE_DIR, "var"),
        (ETCD_DIR, "var/lib/etcd"),
        (SHARED_DIR, RUNTIME_DIR.trim_start_matches('/')),
    ] {
        std::fs::create_dir_all(target)?;
        bind(Path::new("..").join(source), target)?;
    }
    for name in ["bin", "sbin", "lib", "lib64"] {
        symlink(format!("usr/{name}"), name)?;
    }
    for private in ["root", CREDENTIALS_DIR] {
        std::fs::create_dir_all(private)?;
        std::fs::set_permissions(private, Permissions::from_mode(0o700))?;
    }
    mount_devices(&setup.console)?;
    mount_kernel_file_systems(&setup.cgroup_controllers)?;

    // From here on, no link in the image or on a volume can lead to a file of the host.
    unistd::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")?;
    copy_tree(Path::new("usr/share/factory/etc"), Path::new("etc"))?;
    copy_tree(
        &Path::new("usr").join(CONTAINER_UNITS_DIR),
        Path::new("run/systemd/system"),
    )?;
    for file in &setup.files {
        let path = Path::new(&file.path);
        std::fs::create_dir_all(path.parent().unwrap_or(path))?;
        write_file(path, &file.content)?;
    }
    write_file(
        "run/host/boot_id",
        std::fs::read("proc/sys/kernel/random/uuid")?,
    )?;
    bind("run/host/boot_id", "proc/sys/kernel/random/boot_id")?;
    bind(CMDLINE_FILE, "proc/cmdline")?;
    Ok(mount_change(
        "/",
        MountPropagationFlags::SHARED | MountPropagationFlags::REC,
    )?)
}

fn mount_devices(console: &Path) -> anyhow::Result<()> {
    mount_new("tmpfs", "dev", MountFlags::NOSUID, "mode=755,size=4m")?;
    let devices = DEVICES.map(|name| (Path::new("/dev").join(name), name));
    for (source, name) in devices.into_iter().chain([(console.to_owned(), "console")]) {
        let target = Path::new("dev").join(name);
        File::create(&target)?;
        bind(source, target)?;
    }
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    mount_new(
        "devpts",
        "dev/pts",
        flags,
        "newinstance,ptmxmode=0666,mode=620,gid=5",
    )?;
    Ok(symlink("pts/ptmx", "dev/ptmx")?)
}

fn mount_kernel_file_systems(cgroup_controllers: &[String]) -> anyhow::Result<()> {
    mount_new("proc", "proc", NO_PROGRAMS, "")?;
    // A read-only mount tells systemd not to run udev. The superblock stays writable, because
    // privileged pods could not mount sysfs otherwise.
    mount_new("sysfs", "sys", NO_PROGRAMS, "")?;
    mount::mount_remount(
        "sys",
        NO_PROGRAMS | MountFlags::BIND | MountFlags::RDONLY,
        "",
    )?;
    for path in HIDDEN_SYSFS_DIRS
        .into_iter()
        .filter(|path| Path::new(path).is_dir())
    {
        mount_new("tmpfs", path, NO_PROGRAMS, "mode=755,size=1m")?;
    }
    let root = "sys/fs/cgroup";
    if cgroup_controllers == [""] {
        return mount_new("cgroup2", root, NO_PROGRAMS, "");
    }
    mount_new("tmpfs", root, NO_PROGRAMS, "mode=755,size=1m")?;
    for controllers in cgroup_controllers {
        let (name, options) = match controllers.strip_prefix("name=") {
            Some(name) => (name, format!("none,{controllers}")),
            None => (controllers.as_str(), controllers.clone()),
        };
        mount_new("cgroup", &format!("{root}/{name}"), NO_PROGRAMS, &options)?;
        for alias in name.split(',').filter(|alias| *alias != name) {
            symlink(name, format!("{root}/{alias}"))?;
        }
    }
    Ok(())
}

/// Creates the directory `path` if it is missing, and mounts a new file system there.
pub fn mount_new(kind: &str, path: &str, flags: MountFlags, options: &str) -> anyhow::Result<()> {
    let mount = || {
        std::fs::create_dir_all(path)?;
        let options = std::ffi::CString::new(options)?;
        anyhow::Ok(mount::mount(kind, path, kind, flags, options.as_c_str())?)
    };
    mount().with_context(|| format!("cannot mount {kind} at {path}"))
}

fn bind(source: impl AsRef<Path>, target: impl AsRef<Path>) -> anyhow::Result<()> {
    let (source, target) = (source.as_ref(), target.as_ref());
    mount_bind_recursive(source, target)
        .with_context(|| format!("cannot mount {} at {}", source.display(), target.display()))
}

fn copy_tree(source: &Path, target: &Path) -> anyhow::Result<()> {
    let metadata = source.symlink_metadata()?;
    if metadata.is_symlink() {
        symlink(source.read_link()?, target)?;
    } else if metadata.is_file() {
        std::fs::copy(source, target)?;
    } else if metadata.is_dir() {
        std::fs::create_dir_all(target)?;
        std::fs::set_permissions(target, metadata.permissions())?;
        for entry in std::fs::read_dir(source)? {
            let name = entry?.file_name();
            copy_tree(&source.join(&name), &target.join(&name))?;
        }
    } else {
        bail!("cannot copy the special file {}", source.display());
    }
    Ok(())
}
