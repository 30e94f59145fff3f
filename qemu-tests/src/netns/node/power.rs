//! A machine's power switch, disk and console. The launcher of `machinectl cluster create` runs the machine.

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Node;
use crate::netns::clock::Clock;
use crate::netns::net::Net;
use crate::{Deadline, Image, binary, put};

/// The user IDs of the tests' machines start here, below the IDs that local clusters choose from.
const FIRST_HOST_ID: u32 = 0x3000_0000;
const IDS_PER_MACHINE: u32 = 1 << 20;
const MACHINES_PER_NETWORK: u32 = 32;

const REBOOT_LINE: &str = "machinectl: the machine is rebooting";
const POWER_OFF_LINE: &str = "machinectl: the machine has powered off";
const CRASH_LINE: &str = "machinectl: the machine has crashed";
const BOOT_LINE: &str = "machinectl: booting with";

impl Node {
    /// Powers the machine on. A blank disk is installed from the image under test.
    pub fn power_on(&mut self, clock: &Clock) -> anyhow::Result<()> {
        let base = self.image.clone().map_or_else(Image::from_env, Ok)?;
        let image = self.derive_image(&base, &self.kernel_arguments.join(" "))?;
        self.power_on_from(&image, clock)
    }

    /// Returns the directory of an image that is like `base`, with more kernel arguments.
    pub(in crate::netns) fn derive_image(
        &self,
        base: &Image,
        kernel_arguments: &str,
    ) -> anyhow::Result<PathBuf> {
        let (base, folder) = (base.folder().canonicalize()?, self.folder.join("image"));
        if kernel_arguments.is_empty() {
            return Ok(base);
        }
        if !folder.exists() {
            std::fs::create_dir(&folder)?;
            std::os::unix::fs::symlink(base.join("disk.raw"), folder.join("disk.raw"))?;
        }
        let own = std::fs::read_to_string(base.join("cmdline"))?;
        let cmdline = format!("{} {kernel_arguments}", own.trim());
        put(&folder.join("cmdline"), &cmdline)?;
        Ok(folder)
    }

    pub(in crate::netns) fn power_on_from(
        &mut self,
        image: &Path,
        clock: &Clock,
    ) -> anyhow::Result<()> {
        ensure!(!self.is_on(), "{} is already powered on", self.name);
        eprintln!("powering on {}", self.name);
        std::fs::create_dir_all(self.disk())?;
        put(&self.disk().join("enrolment"), &self.enrolment_bundle)?;
        self.boot_start = self.log().len();
        let [nsenter, network] = Net::operator_prefix();
        let mut starter = Command::new(nsenter)
            .arg(network)
            .args(clock.prefix())
            .arg(binary("MACHINECTL", "machinectl")?)
            .args(["--container-helper", "start"])
            .arg(self.folder.join("console.log"))
            .stdin(Stdio::piped())
            .spawn()?;
        let spec = self.spec(image, starter.id())?.to_string();
        let stdin = starter.stdin.take();
        stdin.context("no pipe")?.write_all(spec.as_bytes())?;
        ensure!(starter.wait()?.success(), "the launcher did not start");
        let pid = std::fs::read_to_string(self.folder.join("pid"))?;
        self.launcher = Some(Pid::from_raw(pid.trim().parse()?));
        Ok(())
    }

    /// Returns the launcher's description of the machine. `network_pid` is a process in the network.
    fn spec(&self, image: &Path, network_pid: u32) -> anyhow::Result<serde_json::Value> {
        let (slot, host) = (u32::try_from(Net::slot())?, self.host_number()?);
        let index = slot * MACHINES_PER_NETWORK + u32::from(host) % MACHINES_PER_NETWORK;
        Ok(serde_json::json!({
            "directory": self.disk(),
            "pid_file": self.folder.join("pid"),
            "image": image.canonicalize()?,
            "state_bytes": 12_u64 << 30,
            "uuid": format!("{index:08x}-0000-4000-8000-000000000000"),
            "first_host_id": FIRST_HOST_ID + index * IDS_PER_MACHINE,
            "mac_address": format!("52:54:00:6e:73:{host:02x}"),
            "address": self.address,
            "has_uplink": false,
            "network_pid": network_pid,
            "forwarded_ports": [],
        }))
    }

    /// Returns whether the machine is powered on.
    pub fn is_on(&self) -> bool {
        self.launcher.is_some()
    }

    /// Cuts the power immediately, and waits until the launcher has released the machine.
    pub fn cut_power(&mut self) {
        if let Some(launcher) = self.launcher.take()
            && kill(launcher, Signal::SIGTERM).is_ok()
        {
            eprintln!("cutting the power of {}", self.name);
            let lock = std::fs::File::open(self.disk().join("lock"));
            if let Err(error) = lock.and_then(|lock| lock.lock()) {
                eprintln!("cannot wait for launcher {launcher}: {error}");
            }
        }
    }

    /// Erases the disk. The machine must be powered off.
    pub fn wipe_disk(&mut self) -> anyhow::Result<()> {
        ensure!(!self.is_on(), "{} is still powered on", self.name);
        eprintln!("wiping the disk of {}", self.name);
        std::fs::create_dir_all(self.disk())?;
        Ok(std::fs::remove_dir_all(self.disk())?)
    }

    /// Waits for a console line that contains `text`, printed since the machine last booted.
    pub fn console(&self, text: &str, seconds: u64) -> anyhow::Result<String> {
        let what = format!("{text:?} on the console of {}", self.name);
        let deadline = Deadline::new(seconds, what);
        loop {
            let log = self.current_boot_log();
            if let Some(line) = log.lines().find(|line| line.contains(text)) {
                return Ok(line.to_owned());
            }
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until the machine shuts itself down to reboot, and returns the position of that event
    /// in the current boot's log. The launcher then boots the machine again.
    pub(in crate::netns) fn wait_for_reboot(&self, seconds: u64) -> anyhow::Result<usize> {
        let deadline = Deadline::new(seconds, format!("{} to go down", self.name));
        loop {
            let (log, name) = (self.current_boot_log(), &self.name);
            ensure!(!log.contains(CRASH_LINE), "{name} has crashed");
            if let Some(position) = log.find(REBOOT_LINE) {
                return Ok(position);
            }
            let is_off = log.contains(POWER_OFF_LINE);
            ensure!(!is_off, "{name} powered off instead of rebooting");
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub(in crate::netns) fn wait_for_next_boot(&mut self, seconds: u64) -> anyhow::Result<()> {
        self.boot_start += self.wait_for_reboot(seconds)? + REBOOT_LINE.len();
        eprintln!("{} is rebooting", self.name);
        self.console(BOOT_LINE, 60).map(drop)
    }

    /// Counts the reboots that the machine has requested, over all its boots.
    pub fn count_reboots(&self) -> usize {
        self.log().matches(REBOOT_LINE).count()
    }

    /// Returns the host's PID of the machine's PID 1.
    pub(in crate::netns) fn init_pid(&self) -> anyhow::Result<u32> {
        let pid = std::fs::read_to_string(self.disk().join("init.pid"));
        Ok(pid.context("the machine is not running")?.trim().parse()?)
    }

    /// Returns the name of the machine's port on the bridge.
    pub(in crate::netns) fn link(&self) -> anyhow::Result<String> {
        Ok(format!("machine{}", self.host_number()?))
    }

    fn host_number(&self) -> anyhow::Result<u8> {
        Ok(self.address.parse::<Ipv4Addr>()?.octets()[3])
    }

    fn disk(&self) -> PathBuf {
        self.folder.join("disk")
    }

    fn log(&self) -> String {
        let log = std::fs::read(self.folder.join("console.log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    fn current_boot_log(&self) -> String {
        let log = self.log();
        log.get(self.boot_start..).unwrap_or_default().to_owned()
    }
}

impl Drop for Node {
    /// A failed test keeps the console log, but not the large disk.
    fn drop(&mut self) {
        self.cut_power();
        let _ = std::fs::remove_dir_all(self.disk());
    }
}
