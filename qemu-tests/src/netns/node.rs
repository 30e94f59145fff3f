//! One container machine in a test network, and access to its processes and files.

mod power;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::Image;
use crate::command::run;

/// A machine. Dropping it powers it off.
pub struct Node {
    /// The machine's name, which is also its Kubernetes node name.
    pub name: String,
    /// The machine's IP address.
    pub address: String,
    /// The enrolment bundle for the next power-on. Empty text is no bundle.
    pub(super) enrolment_bundle: String,
    /// The kernel arguments that an install on a blank disk adds to the image's own.
    kernel_arguments: Vec<String>,
    /// The image that is installed on a blank disk instead of the image under test.
    pub(super) image: Option<Image>,
    folder: PathBuf,
    launcher: Option<Pid>,
    /// The position in the console log at which the current boot starts.
    boot_start: usize,
}

/// Returns the kernel argument that passes a credential to systemd.
pub(super) fn credential_argument(name: &str, content: &str) -> String {
    let content = BASE64.encode(content.as_bytes());
    format!("systemd.set_credential_binary={name}:{content}")
}

impl Node {
    /// Creates a powered-off machine with a blank disk, in a subdirectory of `parent`.
    pub fn new(parent: &Path, name: &str, address: &str) -> anyhow::Result<Self> {
        let folder = parent.join(name);
        std::fs::create_dir_all(&folder)?;
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            enrolment_bundle: String::new(),
            kernel_arguments: Vec::new(),
            image: None,
            folder,
            launcher: None,
            boot_start: 0,
        })
    }

    /// Passes a credential to systemd in every boot. Call this while the disk is blank.
    pub fn add_credential(&mut self, name: &str, content: &str) {
        self.kernel_arguments
            .push(credential_argument(name, content));
    }

    /// Adds settings to the agent's unit in every boot. Call this while the disk is blank.
    pub fn set_agent_drop_in(&mut self, settings: &str) {
        let drop_in = format!("[Service]\n{settings}\n");
        self.add_credential("systemd.unit-dropin.machined.service", &drop_in);
    }

    /// Returns the host's PID of a unit's main process or of a static pod, if it is running.
    pub fn pid_of(&self, name: &str) -> anyhow::Result<Option<u32>> {
        // The agent, etcd and the static pods are in the network namespace of PID 1.
        let (program, init) = (name.trim_end_matches(".service"), self.init_pid()?);
        let output = Command::new("pgrep")
            .args(["--ns", &init.to_string(), "--nslist", "net"])
            .args(["--oldest", "--exact", &format!("{program:.15}")])
            .output()?;
        let status = output.status;
        ensure!(matches!(status.code(), Some(0 | 1)), "pgrep: {status}");
        Ok(String::from_utf8(output.stdout)?.trim().parse().ok())
    }

    /// Does nothing if the unit or the pod is not running.
    fn signal(&self, name: &str, signal: Signal) -> anyhow::Result<()> {
        let Some(pid) = self.pid_of(name)? else {
            return Ok(());
        };
        match kill(Pid::from_raw(pid.try_into()?), signal) {
            Ok(()) | Err(nix::Error::ESRCH) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("send {signal} to {name}")),
        }
    }

    /// Sends SIGKILL to the agent, another unit or a static pod. Its supervisor restarts it.
    pub fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("killing {name} on {}", self.name);
        self.signal(name, Signal::SIGKILL)
    }

    /// Sends SIGSTOP to a static pod, so that it accepts connections but never responds.
    pub fn freeze(&mut self, name: &str) -> anyhow::Result<()> {
        eprintln!("freezing {name} on {}", self.name);
        self.signal(name, Signal::SIGSTOP)
    }

    /// Resumes a frozen static pod.
    pub fn thaw(&mut self, name: &str) -> anyhow::Result<()> {
        self.signal(name, Signal::SIGCONT)
    }

    /// Triggers a reconcile pass by starting a unit, because the end of any systemd job wakes the
    /// agent.
    pub fn wake_agent(&self) -> anyhow::Result<()> {
        self.sh("systemctl start systemd-resolved.service", 60)
            .map(drop)
    }

    /// Returns the host path of a file on the machine. The file can only be read.
    pub fn path(&self, path: &str) -> anyhow::Result<PathBuf> {
        Ok(format!("/proc/{}/root{path}", self.init_pid()?).into())
    }

    /// Moves the calling thread into the machine's network namespace for the rest of its life.
    pub fn enter(&self) -> anyhow::Result<()> {
        super::net::enter(&format!("/proc/{}/ns/net", self.init_pid()?))
    }

    /// Returns nsenter's arguments for all of the machine's namespaces.
    fn nsenter_arguments(&self) -> anyhow::Result<[String; 2]> {
        Ok([format!("--target={}", self.init_pid()?), "--all".to_owned()])
    }

    /// Runs a shell script on the machine and returns its output.
    pub fn sh(&self, script: &str, seconds: u64) -> anyhow::Result<String> {
        let prefix = self.nsenter_arguments()?;
        let mut args: Vec<_> = prefix.iter().map(String::as_str).collect();
        let path = "PATH=/opt/kubernetes:/usr/sbin:/usr/bin";
        args.extend(["/usr/bin/env", "-i", path, "HOME=/tmp", "sh", "-ec", script]);
        let output = run(Path::new("nsenter"), &args, &[], seconds)?;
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
        let prefix = self.nsenter_arguments()?;
        let script = r#"mkdir -p "${0%/*}"; cat >"$0""#;
        let mut child = Command::new("nsenter")
            .args(prefix)
            .args(["/usr/bin/env", "-i", "sh", "-ec", script, path])
            .stdin(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("no pipe")?.write_all(content)?;
        ensure!(child.wait()?.success(), "cannot write {path}");
        Ok(())
    }

    /// Returns the messages that a unit has logged since the machine booted.
    pub fn journal(&self, unit: &str) -> anyhow::Result<String> {
        self.sh(&format!("journalctl --boot --output=cat --unit={unit}"), 30)
    }

    /// Kills a unit, and waits until systemd has started the unit again.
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
        let namespace = format!("--net=/proc/{}/ns/net", self.init_pid()?);
        Ok(["nsenter".to_owned(), namespace])
    }
}
