//! A mock machine: the real agent, etcd and control plane in Linux namespaces, with `node-double` in
//! place of systemd and the kubelet.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::Signal;

use super::net::{Net, namespace_path};
use super::node::{ShutdownKind, System};
use super::programs::NodeBinaries;
use crate::deadline::Deadline;
use crate::put;
use crate::serial::Serial;

/// The script that sets up the node's root file system and becomes its PID 1.
const ROOT: &str = include_str!("root.sh");

const POWERED_OFF: &str = "the machine is powered off";

pub(super) struct MockMachine {
    name: String,
    address: String,
    folder: PathBuf,
    power: Option<Power>,
}

struct Power {
    child: Child,
    init_pid: u32,
    commands: ChildStdin,
    serial: Serial,
}

impl MockMachine {
    pub(super) fn new(folder: PathBuf, name: &str, address: &str) -> Self {
        Self {
            name: name.to_owned(),
            address: address.to_owned(),
            folder,
            power: None,
        }
    }
}

impl System for MockMachine {
    fn set_enrolment(&mut self, bundle: &str) -> anyhow::Result<()> {
        std::fs::create_dir_all(self.folder.join("credentials"))?;
        put(&self.folder.join("credentials/machined.enrolment"), bundle)
    }

    fn power_on(&mut self, net: &Net, programs: &NodeBinaries) -> anyhow::Result<()> {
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
            .env("DOUBLE", programs.double.as_ref().context("no mock")?)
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

    fn cut_power(&mut self, net: &Net) {
        self.power = None;
        net.unplug(&self.name);
    }

    fn is_on(&self) -> bool {
        self.power.is_some()
    }

    fn wipe_disk(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(self.folder.join("disk"))?)
    }

    fn init_pid(&self) -> anyhow::Result<u32> {
        Ok(self.power.as_ref().context(POWERED_OFF)?.init_pid)
    }

    fn namespaces(&self) -> &'static str {
        "--mount --net --pid --uts --ipc --root --wd"
    }

    fn link(&self) -> String {
        self.name.clone()
    }

    fn signal(&mut self, name: &str, signal: Signal) -> anyhow::Result<()> {
        let command = match signal {
            Signal::SIGSTOP => "freeze",
            Signal::SIGCONT => "thaw",
            _ => "kill",
        };
        self.send_to_mock(&format!("{command} {name}"))
    }

    fn console(&self, text: &str, deadline: &Deadline) -> anyhow::Result<String> {
        self.power
            .as_ref()
            .context(POWERED_OFF)?
            .serial
            .wait(text, deadline)
    }

    fn shutdown(&mut self) -> anyhow::Result<Option<ShutdownKind>> {
        let Some(status) = self.power.as_mut().context(POWERED_OFF)?.child.try_wait()? else {
            return Ok(None);
        };
        match status.code() {
            Some(10) => Ok(Some(ShutdownKind::Off)),
            Some(11) => Ok(Some(ShutdownKind::Reboot)),
            _ => bail!("the machine exited unexpectedly with {status}"),
        }
    }

    fn send_to_mock(&mut self, command: &str) -> anyhow::Result<()> {
        let power = self.power.as_mut().context(POWERED_OFF)?;
        Ok(writeln!(power.commands, "{command}")?)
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
