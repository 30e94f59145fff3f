//! What a hypervisor does to a machine from outside: by QEMU's monitor, and by the guest agent's port.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use crate::{Deadline, Spec, Workshop};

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

/// Commands go out as JSON, and answers come back as a line each.
struct Channel(BufReader<UnixStream>);

impl Channel {
    fn open(socket: &Path) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(socket);
        let stream = stream.with_context(|| format!("connect to {}", socket.display()))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn send(&mut self, command: &str, arguments: &Value) -> anyhow::Result<()> {
        let line = json!({"execute": command, "arguments": arguments});
        Ok(writeln!(self.0.get_mut(), "{line}")?)
    }

    /// The next message of which this holds; greetings and events come in between.
    fn next(&mut self, what: &str, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let (deadline, mut line) = (Deadline::new(180, what), Vec::new());
        loop {
            match self.0.read_until(b'\n', &mut line) {
                Ok(0) => bail!("the machine went away before {what}"),
                Ok(_) => match serde_json::from_slice(&std::mem::take(&mut line))? {
                    message if wanted(&message) => return Ok(message),
                    _ => {}
                },
                Err(error) if error.kind() == ErrorKind::WouldBlock => drop(deadline.left()?),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn ask(&mut self, command: &str, arguments: &Value) -> anyhow::Result<Value> {
        self.send(command, arguments)?;
        let answers = |said: &Value| said.get("return").or(said.get("error")).is_some();
        let mut answer = self.next(&format!("an answer to {command}"), answers)?;
        ensure!(answer["error"].is_null(), "{}", answer["error"]["desc"]);
        Ok(answer["return"].take())
    }
}

/// Of a machine that was booted with [`Spec::hypervisor`].
pub struct Hypervisor {
    monitor: Channel,
    agent: Channel,
}

impl Hypervisor {
    /// Once the machine has said something on its console.
    pub fn of(shop: &Workshop, spec: &Spec) -> anyhow::Result<Self> {
        let mut monitor = Channel::open(&socket(shop, spec, MONITOR))?;
        monitor.ask("qmp_capabilities", &json!({}))?;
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
    /// file systems were frozen.
    pub fn back_up(&mut self, copy: &Path) -> anyhow::Result<u64> {
        let frozen = self.ask("guest-fsfreeze-freeze", &json!({}))?;
        let job = json!({"device": "disk", "sync": "top", "format": "qcow2", "target": copy});
        self.monitor.ask("drive-backup", &job)?;
        let thawed = self.ask("guest-fsfreeze-thaw", &json!({}))?;
        ensure!(thawed == frozen, "{frozen} frozen, {thawed} thawed");
        let ends = |said: &Value| said["event"] == "BLOCK_JOB_COMPLETED";
        let end = self.monitor.next("the copy to be written", ends)?;
        ensure!(end["data"]["error"].is_null(), "{end}");
        frozen.as_u64().context("no number of file systems")
    }
}
