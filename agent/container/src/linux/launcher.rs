//! The launcher, which boots one machine again after each reboot, until the machine powers off or
//! SIGTERM cuts its power.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use machine_plan::storage::container::{BOOT_DIR, ESP_DIR, MOUNT_SOCKET};
use nix::sys::signal::Signal;
use rustix::mount::{MountFlags, UnmountFlags, mount_remount, unmount};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use zeroize::Zeroizing;

use super::boot_files::{self, BootFacts};
use super::boot_loader::{self, BootChoice};
use super::cgroups::{self, HostCgroups};
use super::console::Console;
use super::disk::{self, Disk};
use super::forward::Listeners;
use super::helper::{self, log, write_file};
use super::init::{self, BootSetup};
use super::volume::{self, Volume};
use super::{mount_service, network, sys};
use crate::spec::IDS_PER_MACHINE;
use crate::{ENROLMENT_FILE, MachineSpec};

pub const ROLE: &str = "launcher";
/// The helper with which the end-to-end tests start a launcher in a network of their own.
pub const START_ROLE: &str = "start";

// The files in a machine's directory, which is the launcher's working directory.
const LOCK_FILE: &str = "lock";
const CGROUPS_FILE: &str = "cgroups";
/// The host's PID of the machine's systemd, for `nsenter`.
const INIT_PID_FILE: &str = "init.pid";
/// The mount point of a tmpfs with one boot's mounts. Only the launcher sees the tmpfs.
const STAGING_DIR: &str = "mounts";

/// Replaces the watchdog of a trial boot. The agent's own limits add up to 80 minutes.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(90 * 60);

/// How long the machine's first process may take to build the root file system.
const INIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause after systemd has crashed, as after a kernel panic.
const CRASH_DELAY: Duration = Duration::from_secs(10);

/// Powers on a machine, and returns when its systemd is starting. The console is appended to `log`.
pub async fn start_machine(spec: &MachineSpec, log: &Path) -> anyhow::Result<()> {
    helper::spawn(ROLE, spec, &spec.pid_file, log).await
}

/// Powers on the machine that standard input describes. The only argument is the console log.
pub fn start_from_stdin(arguments: &[String]) -> anyhow::Result<()> {
    let [log] = arguments else {
        bail!("expected the path of the console log, not {arguments:?}");
    };
    let spec = serde_json::from_reader(std::io::stdin());
    let spec = spec.context("cannot read the machine's description")?;
    helper::runtime()?.block_on(start_machine(&spec, Path::new(log)))
}

/// Removes what a killed launcher has left, and waits until the kernel has released the volumes.
pub fn clean_up_machine(directory: &Path) -> anyhow::Result<()> {
    let lock = directory.join(LOCK_FILE);
    if !lock.exists() {
        return Ok(());
    }
    let _lock = volume::open_unused(&lock, false)?;
    cgroups::remove_recorded(&directory.join(CGROUPS_FILE))?;
    disk::wait_until_released(directory)
}

/// Runs the launcher.
pub fn run() -> anyhow::Result<()> {
    let spec: MachineSpec = helper::detach()?;
    std::env::set_current_dir(&spec.directory)
        .with_context(|| format!("cannot enter {}", spec.directory.display()))?;
    let lock = File::create(LOCK_FILE).context("cannot create the machine's lock file")?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => bail!("the machine is already running"),
        locked => locked.context("cannot lock the machine's directory")?,
    }
    let listeners = Listeners::bind(&spec.forwarded_ports)?;
    helper::join_network_of(spec.network_pid)?;
    use_relatime()?;
    let cgroups = HostCgroups::read()?;
    cgroups.prepare_scope()?;
    cgroups::remove_recorded(Path::new(CGROUPS_FILE))?;
    helper::runtime()?.block_on(async {
        let mut launcher = Launcher {
            power_cut: signal(SignalKind::terminate())?,
            console: Console::open(spec.first_host_id)?,
            cgroups,
            spec,
        };
        write_file(&launcher.spec.pid_file, format!("{}\n", std::process::id()))?;
        listeners.serve()?;
        launcher.boot_until_powered_off().await
    })
}

/// A user namespace can mount proc and sysfs only with the atime mode of the mounts that it inherits,
/// and runc asks for the default. This changes only the launcher's own mounts.
fn use_relatime() -> anyhow::Result<()> {
    let flags = MountFlags::BIND | MountFlags::RELATIME | init::NO_PROGRAMS;
    ["/proc", "/sys"].into_iter().try_for_each(|path| {
        mount_remount(path, flags, "").with_context(|| format!("cannot remount {path}"))
    })
}

/// How a boot ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BootEnd {
    Reboot,
    Crash,
    PowerOff,
}

struct Launcher {
    spec: MachineSpec,
    cgroups: HostCgroups,
    console: Console,
    power_cut: tokio::signal::unix::Signal,
}

fn staged(name: &str) -> PathBuf {
    Path::new(STAGING_DIR).join(name)
}

fn boot_mount_point() -> PathBuf {
    staged(init::SHARED_DIR).join(BOOT_DIR)
}

impl Launcher {
    async fn boot_until_powered_off(&mut self) -> anyhow::Result<()> {
        loop {
            init::mount_new("tmpfs", STAGING_DIR, MountFlags::NOSUID, "mode=755")?;
            let end = Box::pin(self.boot_once()).await;
            network::unplug(&self.spec);
            let _ = std::fs::remove_file(INIT_PID_FILE);
            let removed = cgroups::remove_recorded(Path::new(CGROUPS_FILE));
            unmount(STAGING_DIR, UnmountFlags::DETACH).context("cannot unmount the volumes")?;
            match end.and_then(|end| removed.map(|()| end))? {
                BootEnd::PowerOff => return Ok(()),
                BootEnd::Reboot => {}
                BootEnd::Crash => {
                    if tokio::time::timeout(CRASH_DELAY, self.power_cut.recv())
                        .await
                        .is_ok()
                    {
                        return Ok(());
                    }
                }
            }
        }
    }

    async fn boot_once(&mut self) -> anyhow::Result<BootEnd> {
        let boot = boot_mount_point();
        let (state, etcd) = (staged(init::STATE_DIR), staged(init::ETCD_DIR));
        let disk = Disk::mount(&self.spec, &boot, &state, &etcd)?;
        let esp = boot.join(ESP_DIR);
        let choice = boot_loader::choose(&esp)?;
        let socket = staged(init::SHARED_DIR).join(MOUNT_SOCKET);
        let socket = mount_service::listen(&socket, self.spec.first_host_id)?;
        let mut machine = match self.start_version(&choice, &disk).await {
            Err(error) if choice.counted_entry.is_some() => {
                log(format_args!("the trial boot failed: {error:#}"));
                return Ok(BootEnd::Reboot);
            }
            started => started?,
        };
        helper::report_to_caller("");

        let end = tokio::select! {
            status = machine.wait() => return Ok(end_of_boot(status?.code())),
            _ = self.power_cut.recv() => BootEnd::PowerOff,
            () = trial_timeout(&esp, choice.counted_entry.as_deref()) => BootEnd::Reboot,
            () = mount_service::serve(&socket, &boot) => BootEnd::Crash,
        };
        // Unplug first, so that other machines never see the I/O errors or the closed connections.
        network::unplug(&self.spec);
        disk.cut_power();
        machine.kill().await?;
        log(format_args!("the power was cut"));
        Ok(end)
    }

    async fn start_version(&self, choice: &BootChoice, disk: &Disk) -> anyhow::Result<Child> {
        let (usr, cmdline) = open_version(choice, disk)?;
        let bundle = std::fs::read(ENROLMENT_FILE).context("cannot read the enrolment bundle")?;
        let facts = BootFacts {
            cmdline: &cmdline,
            counted_entry: choice.counted_entry.as_deref(),
            was_wiped: disk.was_wiped,
            enrolment_bundle: &Zeroizing::new(bundle),
        };
        log(format_args!("booting with {cmdline}"));
        let started = tokio::time::timeout(INIT_TIMEOUT, self.start_init(&usr, &facts)).await;
        started.context("the machine's first process did not start systemd in time")?
    }

    /// Starts the machine's first process, gives it its IDs, cgroups, `/usr` and network, and lets it
    /// continue.
    async fn start_init(&self, usr: &Volume, facts: &BootFacts<'_>) -> anyhow::Result<Child> {
        let (spec, owner) = (&self.spec, self.spec.first_host_id);
        std::fs::create_dir(staged(init::ROOT_DIR))?;
        let mut child = Command::new("/proc/self/exe")
            .arg0("machinectl")
            .args([crate::HELPER_ARGUMENT, init::ROLE, &owner.to_string()])
            .env_clear()
            .current_dir(STAGING_DIR)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the machine's first process")?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (mut stdin, stdout) = pipes.context("the machine's first process has no pipes")?;
        let mut answers = BufReader::new(stdout).lines();
        let answer = answers.next_line().await?.unwrap_or_default();
        let Ok(pid) = answer.parse::<i32>() else {
            bail!("the machine's first process failed: {answer}");
        };
        for map in ["uid_map", "gid_map"] {
            write_file(
                format!("/proc/{pid}/{map}"),
                format!("0 {owner} {IDS_PER_MACHINE}"),
            )?;
        }
        sys::map_mount_ids(&usr.mount, &File::open(format!("/proc/{pid}/ns/user"))?)
            .context("cannot create an ID-mapped mount of /usr")?;
        usr.attach(&staged(init::USR_DIR))?;
        self.cgroups
            .create(&spec.uuid, owner, pid, Path::new(CGROUPS_FILE))?;
        network::plug_in(spec, pid)?;
        write_file(INIT_PID_FILE, format!("{pid}\n"))?;
        let setup = BootSetup {
            uuid: spec.uuid.clone(),
            console: self.console.path.clone(),
            cgroup_controllers: self.cgroups.controllers(),
            files: boot_files::boot_files(spec, facts),
            systemd_arguments: boot_files::systemd_arguments(facts.cmdline),
        };
        stdin
            .write_all(&Zeroizing::new(serde_json::to_vec(&setup)?))
            .await?;
        drop(stdin);
        match answers.next_line().await? {
            Some(error) => bail!("{error}"),
            None => Ok(child),
        }
    }
}

/// Verifies and mounts the chosen version's `/usr`, and returns it with the kernel command line.
fn open_version(choice: &BootChoice, disk: &Disk) -> anyhow::Result<(Volume, String)> {
    let cmdline = choice.cmdline()?;
    let usr = Volume::usr(boot_loader::verified_usr(&cmdline, &disk.partitions)?)?;
    let flags = rustix::fs::AtFlags::SYMLINK_NOFOLLOW;
    ensure!(
        rustix::fs::statat(&usr.mount, init::CONTAINER_UNITS_DIR, flags).is_ok(),
        "this OS version is too old to run as a container: use a newer image, or --backend qemu"
    );
    Ok((usr, cmdline))
}

/// The kernel ends PID 1 with SIGHUP if it requests a reboot, and with SIGINT for a power-off.
fn end_of_boot(exit_code: Option<i32>) -> BootEnd {
    let signal = exit_code.map(|code| Signal::try_from(code - i32::from(init::SIGNAL_EXIT_BASE)));
    let (end, message) = match signal {
        Some(Ok(Signal::SIGHUP)) => (BootEnd::Reboot, "the machine is rebooting"),
        Some(Ok(Signal::SIGINT)) => (BootEnd::PowerOff, "the machine has powered off"),
        _ => (
            BootEnd::Crash,
            "the machine has crashed, and restarts shortly",
        ),
    };
    log(format_args!("{message}"));
    end
}

/// Returns only if this is a trial boot that has no result after [`TRIAL_TIMEOUT`].
async fn trial_timeout(esp: &Path, counted_entry: Option<&str>) {
    tokio::time::sleep(TRIAL_TIMEOUT).await;
    if !counted_entry.is_some_and(|name| boot_loader::is_still_counted(esp, name)) {
        std::future::pending::<()>().await;
    }
    log(format_args!(
        "the trial boot hangs, so the machine is reset"
    ));
}
