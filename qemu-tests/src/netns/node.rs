//! One machine in a test network, with its disk, power switch and console.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;

use super::container::ContainerMachine;
use super::mock::MockMachine;
use super::net::Net;
use super::programs::NodeBinaries;
use crate::command::run;
use crate::deadline::Deadline;

/// How a node shut itself down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownKind {
    /// The node powered off.
    Off,
    /// The node requested a reboot.
    Reboot,
}

/// The operations in which a container machine and a mock machine differ.
pub(super) trait System: Send + Sync {
    fn power_on(&mut self, net: &Net, programs: &NodeBinaries) -> anyhow::Result<()>;
    fn cut_power(&mut self, net: &Net);
    fn is_on(&self) -> bool;
    /// Sets the enrolment bundle for the next power-on.
    fn set_enrolment(&mut self, bundle: &str) -> anyhow::Result<()>;
    fn wipe_disk(&self) -> anyhow::Result<()>;
    /// Returns the host's PID of the machine's PID 1.
    fn init_pid(&self) -> anyhow::Result<u32>;
    /// Returns nsenter's options for the machine's namespaces.
    fn namespaces(&self) -> &'static str;
    /// Returns the name of the machine's port on the bridge.
    fn link(&self) -> String;
    /// Sends a signal to a unit's main process or to a static pod.
    fn signal(&mut self, name: &str, signal: Signal) -> anyhow::Result<()>;
    /// Waits for a console line of the current boot that contains `text`.
    fn console(&self, text: &str, deadline: &Deadline) -> anyhow::Result<String>;
    /// Returns how the current boot has ended, if it has.
    fn shutdown(&mut self) -> anyhow::Result<Option<ShutdownKind>>;
    /// Continues with the next boot, after [`Self::shutdown`] has returned a reboot.
    fn finish_reboot(&mut self, net: &Net, programs: &NodeBinaries) -> anyhow::Result<()> {
        self.cut_power(net);
        self.power_on(net, programs)
    }
    /// Sends a command to `node-double`.
    fn send_to_mock(&mut self, command: &str) -> anyhow::Result<()> {
        bail!("only a mock machine supports `{command}`")
    }
}

/// A machine. Dropping it powers it off.
pub struct Node {
    /// The machine's name, which is also its Kubernetes node name.
    pub name: String,
    /// The machine's IP address.
    pub address: String,
    pub(super) system: Box<dyn System>,
}

impl Node {
    /// Creates a powered-off machine with an empty disk, in a subdirectory of `parent`.
    pub fn new(
        programs: &NodeBinaries,
        parent: &Path,
        (name, address): (&str, &str),
        enrolment: &[u8],
    ) -> anyhow::Result<Self> {
        let folder = parent.join(name);
        let mut system: Box<dyn System> = match programs.double {
            Some(_) => Box::new(MockMachine::new(folder, name, address)),
            None => Box::new(ContainerMachine::new(folder, address)?),
        };
        system.set_enrolment(std::str::from_utf8(enrolment)?)?;
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            system,
        })
    }

    /// Powers the machine on.
    pub fn power_on(&mut self, net: &Net, programs: &NodeBinaries) -> anyhow::Result<()> {
        ensure!(!self.is_on(), "{} is already powered on", self.name);
        eprintln!("powering on {}", self.name);
        self.system.power_on(net, programs)
    }

    /// Returns whether the machine is powered on.
    pub fn is_on(&self) -> bool {
        self.system.is_on()
    }

    /// Cuts the power immediately.
    pub fn cut_power(&mut self, net: &Net) {
        if self.is_on() {
            eprintln!("cutting the power of {}", self.name);
        }
        self.system.cut_power(net);
    }

    /// Erases the disk. The machine must be powered off.
    pub fn wipe_disk(&mut self) -> anyhow::Result<()> {
        ensure!(!self.is_on(), "{} is still powered on", self.name);
        eprintln!("wiping the disk of {}", self.name);
        self.system.wipe_disk()
    }

    /// Sends SIGKILL to the agent, another unit or a static pod. Its supervisor restarts it.
    pub fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("killing {name} on {}", self.name);
        self.system.signal(name, Signal::SIGKILL)
    }

    /// Sends SIGSTOP to a static pod, so that it accepts connections but never responds.
    pub fn freeze(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("freezing {name} on {}", self.name);
        self.system.signal(name, Signal::SIGSTOP)
    }

    /// Resumes a frozen static pod.
    pub fn thaw(&mut self, name: &str) -> anyhow::Result<()> {
        self.system.signal(name, Signal::SIGCONT)
    }

    /// Starts an extra process on a mock machine. The process gets SIGTERM with all others when the
    /// machine shuts down.
    pub fn spawn_process(&mut self, command_line: &str) -> anyhow::Result<()> {
        self.system.send_to_mock(&format!("run {command_line}"))
    }

    /// Sets a mock machine's wall clock to `ahead` seconds ahead of the host's.
    pub(super) fn set_clock_offset(&mut self, ahead: i64) -> anyhow::Result<()> {
        self.system.send_to_mock(&format!("ahead {ahead}"))?;
        self.console(&format!("is {ahead} s ahead"), 20).map(drop)
    }

    /// Waits for a console line that contains `text`, printed since the machine last booted.
    pub fn console(&self, text: &str, seconds: u64) -> anyhow::Result<String> {
        let what = format!("{text:?} on the console of {}", self.name);
        self.system.console(text, &Deadline::new(seconds, what))
    }

    /// Waits until the machine shuts itself down to reboot.
    pub(super) fn wait_for_reboot(&mut self, seconds: u64) -> anyhow::Result<()> {
        let deadline = Deadline::new(seconds, format!("{} to go down", self.name));
        loop {
            let shutdown = self.system.shutdown();
            match shutdown.with_context(|| format!("see the console log of {}", self.name))? {
                Some(ShutdownKind::Reboot) => return Ok(()),
                Some(ShutdownKind::Off) => bail!("{} powered off instead of rebooting", self.name),
                None => deadline.left().map(drop)?,
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }

    /// Returns the host path of a file on the machine. A container machine's files can only be read.
    pub fn path(&self, path: &str) -> anyhow::Result<PathBuf> {
        Ok(format!("/proc/{}/root{path}", self.system.init_pid()?).into())
    }

    /// Moves the calling thread into the machine's network namespace for the rest of its life.
    pub fn enter(&self) -> anyhow::Result<()> {
        super::net::enter(&format!("/proc/{}/ns/net", self.system.init_pid()?))
    }

    /// Returns the command prefix that runs a program on the machine, in all of its namespaces and
    /// its root.
    pub fn exec_prefix(&self) -> anyhow::Result<Vec<String>> {
        let (pid, namespaces) = (self.system.init_pid()?, self.system.namespaces());
        let words = format!("nsenter --target={pid} {namespaces}");
        Ok(words.split(' ').map(str::to_owned).collect())
    }

    /// Runs a shell script on the machine and returns its output.
    pub fn sh(&self, script: &str, seconds: u64) -> anyhow::Result<String> {
        let prefix = self.exec_prefix()?;
        let mut args: Vec<_> = prefix[1..].iter().map(String::as_str).collect();
        let path = "PATH=/opt/kubernetes:/usr/sbin:/usr/bin";
        args.extend(["/usr/bin/env", "-i", path, "HOME=/tmp", "sh", "-ec", script]);
        let output = run(Path::new(&prefix[0]), &args, &[], seconds)?;
        ensure!(
            output.code == 0,
            "`{script}` failed on {}: {}",
            self.name,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Writes a file as the machine's root, and creates its directory.
    pub fn write_file(&self, path: &str, content: &[u8]) -> anyhow::Result<()> {
        let prefix = self.exec_prefix()?;
        let script = r#"mkdir -p "${0%/*}"; cat >"$0""#;
        let mut child = Command::new(&prefix[0])
            .args(&prefix[1..])
            .args(["/usr/bin/env", "-i", "sh", "-ec", script, path])
            .stdin(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("no pipe")?.write_all(content)?;
        ensure!(child.wait()?.success(), "cannot write {path}");
        Ok(())
    }

    /// Returns the messages that a container machine's unit has logged since the machine booted.
    pub fn journal(&self, unit: &str) -> anyhow::Result<String> {
        self.sh(&format!("journalctl --boot --output=cat --unit={unit}"), 30)
    }

    /// Kills a container machine's unit, and waits until systemd has started the unit again.
    pub fn restart_by_kill(&mut self, unit: &str) -> anyhow::Result<()> {
        let query = format!("systemctl show --value --property=MainPID {unit}");
        let before = self.sh(&query, 30)?;
        self.kill(unit)?;
        crate::until(60, "the unit to restart", || {
            self.sh(&query, 30)
                .map(|pid| pid != before && pid.trim() != "0")
        })
    }

    /// Returns the command prefix that runs a program in the machine's network namespace only.
    pub fn network_prefix(&self) -> anyhow::Result<[String; 2]> {
        let namespace = format!("--net=/proc/{}/ns/net", self.system.init_pid()?);
        Ok(["nsenter".to_owned(), namespace])
    }
}
