//! Acts on a VM from outside as a hypervisor would, through QEMU's monitor and the guest agent's
//! port.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::qmp::Channel;
use crate::{Spec, TestDir};

const MONITOR: &str = "qmp";
const AGENT: &str = "qga";

fn socket(shop: &TestDir, spec: &Spec, kind: &str) -> PathBuf {
    shop.path().join(format!("{}.{kind}", spec.name))
}

/// Returns the QEMU arguments that expose the monitor and the guest agent as sockets in the test's
/// directory.
pub(crate) fn arguments(shop: &TestDir, spec: &Spec) -> Vec<String> {
    let [monitor, agent] = [MONITOR, AGENT].map(|kind| socket(shop, spec, kind));
    [
        "-qmp",
        &format!("unix:{},server=on,wait=off", monitor.display()),
        "-chardev",
        &format!("socket,id=qga,path={},server=on,wait=off", agent.display()),
        "-device",
        "virtio-serial-pci",
        "-device",
        "virtserialport,chardev=qga,name=org.qemu.guest_agent.0",
    ]
    .map(str::to_owned)
    .to_vec()
}

/// Connections to the monitor and the guest agent of a machine that was booted with
/// [`Spec::hypervisor`].
pub struct Hypervisor {
    monitor: Channel,
    agent: Channel,
}

impl Hypervisor {
    /// Connects to both sockets. Call this after the machine has printed something on its console.
    pub fn connect(shop: &TestDir, spec: &Spec) -> anyhow::Result<Self> {
        let monitor = Channel::monitor(&socket(shop, spec, MONITOR))?;
        let agent = Channel::open(&socket(shop, spec, AGENT))?;
        Ok(Self { monitor, agent })
    }

    /// Sends a command to the guest agent and returns its result or error. A command sent before
    /// the guest agent has started waits for it.
    pub fn guest_command(&mut self, command: &str, arguments: &Value) -> anyhow::Result<Value> {
        self.agent.execute(command, arguments)
    }

    /// Tells the guest agent to shut the machine down. This command has no response.
    pub fn shut_down(&mut self) -> anyhow::Result<()> {
        self.agent.send("guest-shutdown", &json!({}))
    }

    /// Presses the power button, briefly.
    pub fn press_button(&mut self) -> anyhow::Result<()> {
        self.monitor
            .execute("system_powerdown", &json!({}))
            .map(drop)
    }

    /// Backs up the disk as libvirt and Proxmox do: the file systems are frozen while the backup
    /// starts, and the backup shows that moment. Returns how many file systems the guest agent
    /// froze and how many it thawed. The second number includes those that its hook froze.
    pub fn back_up(&mut self, backup: &Path) -> anyhow::Result<(u64, u64)> {
        let frozen = self.guest_command("guest-fsfreeze-freeze", &json!({}))?;
        let job = json!({"device": "disk", "sync": "top", "format": "qcow2", "target": backup});
        self.monitor.execute("drive-backup", &job)?;
        let thawed = self.guest_command("guest-fsfreeze-thaw", &json!({}))?;
        let is_completed = |message: &Value| message["event"] == "BLOCK_JOB_COMPLETED";
        let end = self
            .monitor
            .next("the disk backup to finish", is_completed)?;
        ensure!(end["data"]["error"].is_null(), "{end}");
        let counts = frozen.as_u64().zip(thawed.as_u64());
        counts.context("the guest agent did not return a file system count")
    }
}
