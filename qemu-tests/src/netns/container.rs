//! A container machine in a test network. The launcher of `machinectl cluster create` runs the machine.

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::net::Net;
use super::node::{ShutdownKind, System};
use super::programs::NodeBinaries;
use crate::{Deadline, Image, binary, put};

/// The user IDs of the tests' machines start here, below the IDs that local clusters choose from.
const FIRST_HOST_ID: u32 = 0x3000_0000;
const IDS_PER_MACHINE: u32 = 1 << 20;
const MACHINES_PER_NETWORK: u32 = 32;

const REBOOT_LINE: &str = "machinectl: the machine is rebooting";
const POWER_OFF_LINE: &str = "machinectl: the machine has powered off";
const CRASH_LINE: &str = "machinectl: the machine has crashed";
const BOOT_LINE: &str = "machinectl: booting with";

pub(super) struct ContainerMachine {
    folder: PathBuf,
    address: Ipv4Addr,
    enrolment: String,
    launcher: Option<Pid>,
    /// The position in the console log at which the current boot starts.
    boot_start: usize,
}

impl ContainerMachine {
    pub(super) fn new(folder: PathBuf, address: &str) -> anyhow::Result<Self> {
        Ok(Self {
            folder,
            address: address.parse()?,
            enrolment: String::new(),
            launcher: None,
            boot_start: 0,
        })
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

    /// Returns the launcher's description of the machine. `network_pid` is a process in the network.
    fn spec(&self, image: &Path, network_pid: u32) -> anyhow::Result<serde_json::Value> {
        let (slot, host) = (u32::try_from(Net::slot())?, self.address.octets()[3]);
        let index = slot * MACHINES_PER_NETWORK + u32::from(host) % MACHINES_PER_NETWORK;
        Ok(serde_json::json!({
            "directory": self.disk(),
            "pid_file": self.folder.join("pid"),
            "image": image.canonicalize()?,
            "state_bytes": 12_u64 << 30,
            "uuid": format!("{index:08x}-0000-4000-8000-000000000000"),
            "first_host_id": FIRST_HOST_ID + index * IDS_PER_MACHINE,
            "mac_address": Net::mac_address(host),
            "address": self.address,
            "has_uplink": false,
            "network_pid": network_pid,
            "forwarded_ports": [],
        }))
    }

    /// Makes the launcher cut the power, and waits until the launcher has released the machine.
    fn stop_launcher(&mut self) {
        if let Some(launcher) = self.launcher.take()
            && kill(launcher, Signal::SIGTERM).is_ok()
        {
            let lock = std::fs::File::open(self.disk().join("lock"));
            if let Err(error) = lock.and_then(|lock| lock.lock()) {
                eprintln!("cannot wait for launcher {launcher}: {error}");
            }
        }
    }
}

impl System for ContainerMachine {
    fn set_enrolment(&mut self, bundle: &str) -> anyhow::Result<()> {
        bundle.clone_into(&mut self.enrolment);
        Ok(())
    }

    fn power_on(&mut self, _: &Net, programs: &NodeBinaries) -> anyhow::Result<()> {
        // Only a blank disk is installed from the image.
        let image = if programs.has_agent {
            Image::from_env()?.folder().to_owned()
        } else {
            super::kubeadm::create_image(&self.folder)?
        };
        std::fs::create_dir_all(self.disk())?;
        put(&self.disk().join("enrolment"), &self.enrolment)?;
        self.boot_start = self.log().len();
        let [nsenter, network] = Net::operator_prefix();
        let mut starter = Command::new(nsenter)
            .arg(network)
            .arg(binary("MACHINECTL", "machinectl")?)
            .args(["--container-helper", "start"])
            .arg(self.folder.join("console.log"))
            .stdin(Stdio::piped())
            .spawn()?;
        let spec = self.spec(&image, starter.id())?.to_string();
        let stdin = starter.stdin.take();
        stdin.context("no pipe")?.write_all(spec.as_bytes())?;
        ensure!(starter.wait()?.success(), "the launcher did not start");
        let pid = std::fs::read_to_string(self.folder.join("pid"))?;
        self.launcher = Some(Pid::from_raw(pid.trim().parse()?));
        Ok(())
    }

    fn cut_power(&mut self, _: &Net) {
        self.stop_launcher();
    }

    fn is_on(&self) -> bool {
        self.launcher.is_some()
    }

    fn wipe_disk(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(self.disk())?)
    }

    fn init_pid(&self) -> anyhow::Result<u32> {
        let pid = std::fs::read_to_string(self.disk().join("init.pid"));
        Ok(pid.context("the machine is not running")?.trim().parse()?)
    }

    fn namespaces(&self) -> &'static str {
        "--all"
    }

    fn link(&self) -> String {
        format!("machine{}", self.address.octets()[3])
    }

    /// Does nothing if the unit or the pod is not running.
    fn signal(&mut self, name: &str, signal: Signal) -> anyhow::Result<()> {
        // The agent, etcd and the static pods are in the network namespace of PID 1.
        let program = name.trim_end_matches(".service");
        let (signal, init) = (format!("-{signal}"), self.init_pid()?.to_string());
        let status = Command::new("pkill")
            .args([&signal, "--ns", &init, "--nslist", "net"])
            .args(["--oldest", "--exact", &format!("{program:.15}")])
            .status()?;
        ensure!(matches!(status.code(), Some(0 | 1)), "pkill: {status}");
        Ok(())
    }

    fn console(&self, text: &str, deadline: &Deadline) -> anyhow::Result<String> {
        loop {
            let log = self.current_boot_log();
            if let Some(line) = log.lines().find(|line| line.contains(text)) {
                return Ok(line.to_owned());
            }
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn shutdown(&mut self) -> anyhow::Result<Option<ShutdownKind>> {
        let log = self.current_boot_log();
        ensure!(!log.contains(CRASH_LINE), "the machine has crashed");
        let reboot = log.contains(REBOOT_LINE).then_some(ShutdownKind::Reboot);
        Ok(reboot.or(log.contains(POWER_OFF_LINE).then_some(ShutdownKind::Off)))
    }

    /// The launcher boots the machine again by itself.
    fn finish_reboot(&mut self, _: &Net, _: &NodeBinaries) -> anyhow::Result<()> {
        let position = self.current_boot_log().find(REBOOT_LINE);
        self.boot_start += position.context("the machine has not rebooted")? + REBOOT_LINE.len();
        self.console(BOOT_LINE, &Deadline::new(60, "the next boot"))
            .map(drop)
    }
}

impl Drop for ContainerMachine {
    /// A failed test keeps the console log, but not the large disk.
    fn drop(&mut self) {
        self.stop_launcher();
        let _ = self.wipe_disk();
    }
}
