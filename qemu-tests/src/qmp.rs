//! A client for QMP, the protocol of QEMU's monitor and of its guest agent.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use crate::Deadline;

/// A connection that sends JSON commands and reads one JSON message per line.
pub(crate) struct Channel(BufReader<UnixStream>);

impl Channel {
    pub(crate) fn open(socket: &Path) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(socket);
        let stream = stream.with_context(|| format!("connect to {}", socket.display()))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Connects to a QEMU monitor and enters command mode.
    pub(crate) fn monitor(socket: &Path) -> anyhow::Result<Self> {
        let mut monitor = Self::open(socket)?;
        monitor.execute("qmp_capabilities", &json!({}))?;
        Ok(monitor)
    }

    pub(crate) fn send(&mut self, command: &str, arguments: &Value) -> anyhow::Result<()> {
        let line = json!({"execute": command, "arguments": arguments});
        // QEMU runs a command at its closing brace. After `quit`, a separate write of the newline can fail.
        let line = format!("{line}\n");
        Ok(self.0.get_mut().write_all(line.as_bytes())?)
    }

    /// Returns the next message that matches `wanted`, and skips other messages such as greetings
    /// and events.
    pub(crate) fn next(
        &mut self,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let (deadline, mut line) = (Deadline::quiet(180, what), Vec::new());
        loop {
            match self.0.read_until(b'\n', &mut line) {
                Ok(0) => bail!("the QMP connection closed while waiting for {what}"),
                Ok(_) => match serde_json::from_slice(&std::mem::take(&mut line))? {
                    message if wanted(&message) => return Ok(message),
                    _ => {}
                },
                Err(error) if error.kind() == ErrorKind::WouldBlock => drop(deadline.left()?),
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub(crate) fn execute(&mut self, command: &str, arguments: &Value) -> anyhow::Result<Value> {
        self.send(command, arguments)?;
        let is_response =
            |message: &Value| message.get("return").or(message.get("error")).is_some();
        let mut response = self.next(&format!("the response to {command}"), is_response)?;
        ensure!(response["error"].is_null(), "{}", response["error"]["desc"]);
        Ok(response["return"].take())
    }
}
