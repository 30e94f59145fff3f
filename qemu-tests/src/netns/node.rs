//! A single namespace machine, with its disk, power switch and console.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::net::{Net, namespace_path};
use super::programs::NodeBinaries;
use crate::command::run;
use crate::deadline::Deadline;
use crate::put;
use crate::serial::Serial;

/// The script that sets up the node's root file system and becomes its PID 1.
const ROOT: &str = include_str!("root.sh");

/// How a node shut itself down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownKind {
    /// The node powered off.
    Off,
    /// The node requested a reboot.
    Reboot,
}

/// A namespace machine. Dropping it powers it off.
pub struct Node {
    /// The machine's name, which is also its Kubernetes node name.
    pub name: String,
    /// The machine's IP address.
    pub address: String,
    folder: PathBuf,
    power: Option<Power>,
}

struct Power {
    child: Child,
    init_pid: u32,
    commands: ChildStdin,
    serial: Serial,
}

impl Node {
    /// Creates a powered-off machine with an empty disk, in a subdirectory of `parent`.
    pub fn new(parent: &Path, name: &str, address: &str, enrolment: &[u8]) -> anyhow::Result<Self> {
        let folder = parent.join(name);
        std::fs::create_dir_all(folder.join("credentials"))?;
        let bundle = folder.join("credentials/machined.enrolment");
        put(&bundle, std::str::from_utf8(enrolment)?)?;
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            folder,
            power: None,
        })
    }

    /// Powers the machine on.
    pub fn power_on(&mut self, net: &Net, programs: &NodeBinaries) -> anyhow::Result<()> {
        ensure!(self.power.is_none(), "{} is already powered on", self.name);
        eprintln!("powering on {}", self.name);
        net.unplug(&self.name);
        net.plug(&self.name, &self.address)?;
        // The node must not outlive the test process, however that process exits.
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "nsenter"])
            .arg(format!("--net={}", namespace_path(&self.name)))
            .args(["unshare", "--mount", "--pid", "--uts", "--ipc", "--fork"])
            .args(["--kill-child", "sh", "-c", ROOT])
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("NODE", &self.folder)
            .env("DOUBLE", &programs.double)
            .env("MACHINED", &programs.machined)
            .env("KUBERNETES", &programs.kubernetes)
            .envs(
                programs
                    .offset_seconds()
                    .map(|ahead| ("AHEAD", ahead.to_string())),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let log = self.folder.join("console.log");
        let errors = self.folder.join("root.log");
        let errors = File::options().create(true).append(true).open(errors)?;
        let mut child = command.stderr(errors).spawn().context("start a node")?;
        let commands = child
            .stdin
            .take()
            .context("the node's stdin is not piped")?;
        let out = child
            .stdout
            .take()
            .context("the node's stdout is not piped")?;
        let serial = Serial::follow(out, &log)?;
        let deadline = Deadline::new(20, format!("PID 1 of {} to start", self.name));
        let init_pid = loop {
            // Until the process has switched to its own root, its paths refer to the host's files.
            if let Some(init_pid) = only_child(child.id())
                && has_own_root(init_pid)
            {
                break init_pid;
            }
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(5));
        };
        self.power = Some(Power {
            child,
            init_pid,
            commands,
            serial,
        });
        Ok(())
    }

    /// Returns whether the machine is powered on.
    pub fn is_on(&self) -> bool {
        self.power.is_some()
    }

    /// Cuts the power immediately. The disk's content is kept.
    pub fn cut_power(&mut self, net: &Net) {
        if let Some(power) = self.power.take() {
            eprintln!("cutting the power of {}", self.name);
            drop(power);
        }
        net.unplug(&self.name);
    }

    /// Erases the disk. The machine must be powered off.
    pub fn wipe_disk(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.power.is_none(),
            "cannot wipe the disk of {} while it is powered on",
            self.name
        );
        eprintln!("wiping the disk of {}", self.name);
        Ok(std::fs::remove_dir_all(self.folder.join("disk"))?)
    }

    /// Sends SIGKILL to the agent, another unit or a static pod. Its supervisor restarts it.
    pub fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("killing {name} on {}", self.name);
        self.send_command(&format!("kill {name}"))
    }

    /// Sends SIGSTOP to a static pod, so that it accepts connections but never responds.
    pub fn freeze(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("freezing {name} on {}", self.name);
        self.send_command(&format!("freeze {name}"))
    }

    /// Resumes a frozen static pod.
    pub fn thaw(&mut self, name: &str) -> anyhow::Result<()> {
        self.send_command(&format!("thaw {name}"))
    }

    /// Starts an extra process on the node. It gets SIGTERM with all other processes when the node
    /// shuts down.
    pub fn spawn_process(&mut self, command_line: &str) -> anyhow::Result<()> {
        self.send_command(&format!("run {command_line}"))
    }

    /// Sets the wall clock to `ahead` seconds ahead of the host's.
    pub(super) fn set_clock_offset(&mut self, ahead: i64) -> anyhow::Result<()> {
        self.send_command(&format!("ahead {ahead}"))?;
        self.console(&format!("is {ahead} s ahead"), 20).map(drop)
    }

    fn send_command(&mut self, command: &str) -> anyhow::Result<()> {
        let power = self.power.as_mut().context("the machine is powered off")?;
        Ok(writeln!(power.commands, "{command}")?)
    }

    /// Waits for a console line that contains `text`, printed since the machine was powered on.
    pub fn console(&self, text: &str, seconds: u64) -> anyhow::Result<String> {
        let power = self.power.as_ref().context("the machine is powered off")?;
        let what = format!("{text:?} on the console of {}", self.name);
        power.serial.wait(text, &Deadline::new(seconds, what))
    }

    /// Waits until the machine shuts itself down.
    pub fn wait_for_shutdown(&mut self, net: &Net, seconds: u64) -> anyhow::Result<ShutdownKind> {
        let power = self.power.as_mut().context("the machine is powered off")?;
        let deadline = Deadline::new(seconds, format!("{} to go down", self.name));
        let status = loop {
            if let Some(status) = power.child.try_wait()? {
                break status;
            }
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(50));
        };
        self.power = None;
        net.unplug(&self.name);
        match status.code() {
            Some(10) => Ok(ShutdownKind::Off),
            Some(11) => Ok(ShutdownKind::Reboot),
            _ => bail!(
                "{} exited unexpectedly with {status}: see its console.log",
                self.name
            ),
        }
    }

    /// Returns whether the machine has shut itself down and [`Self::wait_for_shutdown`] has not
    /// been called yet.
    pub(super) fn has_shut_down(&mut self) -> bool {
        self.power
            .as_mut()
            .is_some_and(|power| matches!(power.child.try_wait(), Ok(Some(_))))
    }

    /// Returns the host path of a file on the machine.
    pub fn path(&self, path: &str) -> anyhow::Result<PathBuf> {
        let power = self.power.as_ref().context("the machine is powered off")?;
        // The root file system is in memory and mounted only inside the node, so go through one of
        // its processes.
        Ok(PathBuf::from(format!(
            "/proc/{}/root{path}",
            power.init_pid
        )))
    }

    /// Moves the calling thread into the machine's network namespace for the rest of its life.
    pub fn enter(&self) -> anyhow::Result<()> {
        super::net::enter(&namespace_path(&self.name))
    }

    /// Returns the command prefix that runs a program on the machine, in all of its namespaces and
    /// its root.
    pub fn exec_prefix(&self) -> anyhow::Result<Vec<String>> {
        let power = self.power.as_ref().context("the machine is powered off")?;
        let words = format!(
            "nsenter --target={} --mount --net --pid --uts --ipc --root --wd",
            power.init_pid
        );
        Ok(words.split(' ').map(str::to_owned).collect())
    }

    /// Runs a shell script on the machine and returns its output. Programs in `/stand-in` take
    /// precedence.
    pub fn sh(&self, script: &str, seconds: u64) -> anyhow::Result<String> {
        let prefix = self.exec_prefix()?;
        let mut args: Vec<_> = prefix[1..].iter().map(String::as_str).collect();
        let path = "PATH=/stand-in:/opt/kubernetes:/usr/sbin:/usr/bin";
        args.extend(["env", "-i", path, "HOME=/tmp", "sh", "-ec", script]);
        let output = run(Path::new(&prefix[0]), &args, &[], seconds)?;
        ensure!(
            output.code == 0,
            "`{script}` failed on {}: {}",
            self.name,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Returns the command prefix that runs a program in the machine's network namespace only.
    pub fn network_prefix(&self) -> [String; 2] {
        let namespace = namespace_path(&self.name);
        ["nsenter".to_owned(), format!("--net={namespace}")]
    }
}

impl Drop for Power {
    // When PID 1 dies, the kernel kills all other processes in its namespace and waits for them.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let init_pid = self.init_pid.to_string();
            let _ = Command::new("kill").args(["-9", &init_pid]).status();
        }
        let _ = self.child.wait();
    }
}

fn has_own_root(pid: u32) -> bool {
    let root = |of: &str| std::fs::metadata(of).map(|root| (root.dev(), root.ino()));
    // If the process has exited, this returns `false` and the caller retries.
    let (its, ours) = (root(&format!("/proc/{pid}/root/")), root("/"));
    its.is_ok_and(|its| ours.is_ok_and(|ours| its != ours))
}

fn only_child(pid: u32) -> Option<u32> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok()
}
