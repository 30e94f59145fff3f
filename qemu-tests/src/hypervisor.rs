//! What a hypervisor does to a machine from outside: by QEMU's monitor, and by the guest agent's port.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::qmp::Channel;
use crate::{Spec, Workshop};

const MONITOR: &str = "qmp";
const AGENT: &str = "qga";

fn socket(shop: &Workshop, spec: &Spec, kind: &str) -> PathBuf {
    shop.path().join(format!("{}.{kind}", spec.name))
}

/// Both as sockets in the story's folder.
pub(crate) fn arguments(shop: &Workshop, spec: &Spec) -> Vec<String> {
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

/// Of a machine that was booted with [`Spec::hypervisor`].
pub struct Hypervisor {
    monitor: Channel,
    agent: Channel,
}

impl Hypervisor {
    /// Once the machine has said something on its console.
    pub fn of(shop: &Workshop, spec: &Spec) -> anyhow::Result<Self> {
        let monitor = Channel::monitor(&socket(shop, spec, MONITOR))?;
        let agent = Channel::open(&socket(shop, spec, AGENT))?;
        Ok(Self { monitor, agent })
    }

    /// The guest agent's answer, or its refusal as an error. What is asked before it runs waits for it.
    pub fn ask(&mut self, command: &str, arguments: &Value) -> anyhow::Result<Value> {
        self.agent.ask(command, arguments)
    }

    /// Has the guest agent shut the machine down. It does not answer that.
    pub fn shut_down(&mut self) -> anyhow::Result<()> {
        self.agent.send("guest-shutdown", &json!({}))
    }

    /// Presses the power button, briefly.
    pub fn press_button(&mut self) -> anyhow::Result<()> {
        self.monitor.ask("system_powerdown", &json!({})).map(drop)
    }

    /// Copies the disk as libvirt and Proxmox do: frozen while the copy begins, which is the moment that it shows. Returns how many
    /// file systems the guest agent froze, and how many it thawed, which includes those that its hook froze.
    pub fn back_up(&mut self, copy: &Path) -> anyhow::Result<(u64, u64)> {
        let frozen = self.ask("guest-fsfreeze-freeze", &json!({}))?;
        let job = json!({"device": "disk", "sync": "top", "format": "qcow2", "target": copy});
        self.monitor.ask("drive-backup", &job)?;
        let thawed = self.ask("guest-fsfreeze-thaw", &json!({}))?;
        let ends = |said: &Value| said["event"] == "BLOCK_JOB_COMPLETED";
        let end = self.monitor.next("the copy to be written", ends)?;
        ensure!(end["data"]["error"].is_null(), "{end}");
        let counts = frozen.as_u64().zip(thawed.as_u64());
        counts.context("no number of file systems")
    }
}
