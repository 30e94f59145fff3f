//! Helpers for both the machined guest and the kubeadm guest: injecting systemd units, and
//! detecting when the node is Ready.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context;
use qemu_tests::{Deadline, Machine};

use crate::vitals;

/// How often the guest's reported uptime is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A systemd unit that is passed to a machine as a credential and started by the kernel argument in
/// `append`.
pub struct Unit {
    /// The credential's name and content.
    pub credential: (String, Vec<u8>),
    /// The kernel argument that starts the unit.
    pub append: String,
}

/// Creates a unit with the given name and unit file content.
pub fn unit(name: &str, text: &str) -> Unit {
    Unit {
        credential: (
            format!("systemd.extra-unit.{name}"),
            text.as_bytes().to_vec(),
        ),
        append: format!("systemd.wants={name}"),
    }
}

/// A kernel argument that keeps the agent from starting.
pub const WITHOUT_AGENT: &str = "systemd.mask=machined.service";

/// Watches the node until it is Ready, as `kubectl wait` does. Until the API server accepts the
/// watch, it is retried once per second of guest time, so the load on the guest does not depend on
/// how busy the host is.
pub fn node_ready(machine: &Machine, kubeconfig: &Path, log: &Path) -> anyhow::Result<()> {
    let deadline = Deadline::new(600, "node cp1 to be Ready");
    let mut last_logged = Instant::now();
    loop {
        let Err(why) = watch_until_ready(machine, kubeconfig, &deadline)? else {
            return Ok(());
        };
        if last_logged.elapsed() > Duration::from_secs(30) {
            eprintln!("bench: waiting for node cp1 to be Ready: {why}");
            last_logged = Instant::now();
        }
        let last_attempt = vitals::uptime(log)?;
        while vitals::uptime(log)? < last_attempt + 1.0 {
            deadline.left()?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Runs one watch until the node is Ready. If the watch ends first, the inner error gives the
/// reason.
fn watch_until_ready(
    machine: &Machine,
    kubeconfig: &Path,
    deadline: &Deadline,
) -> anyhow::Result<Result<(), String>> {
    // Use `--raw`, because otherwise kubectl first runs API discovery.
    let path = "/api/v1/nodes?watch=true&fieldSelector=metadata.name%3Dcp1&timeoutSeconds=600";
    let mut kubectl = Command::new("kubectl")
        .args(["--server", &machine.kube, "get", "--raw", path])
        .env("KUBECONFIG", kubeconfig)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start kubectl")?;
    let stdout = kubectl
        .stdout
        .take()
        .context("kubectl's stdout is not piped")?;
    let (send, lines) = mpsc::channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(stdout).lines().map_while(Result::ok);
        lines
            .take_while(|line| send.send(line.clone()).is_ok())
            .count()
    });
    loop {
        match lines.recv_timeout(deadline.left().unwrap_or_default()) {
            Ok(line) if is_ready(&line) => {
                kubectl.kill()?;
                kubectl.wait()?;
                return Ok(Ok(()));
            }
            Ok(_) => {}
            Err(RecvTimeoutError::Timeout) => {
                kubectl.kill()?;
                kubectl.wait()?;
            }
            Err(RecvTimeoutError::Disconnected) => {
                let ended = kubectl.wait_with_output()?;
                let why = String::from_utf8_lossy(&ended.stderr).into_owned();
                let why = why.lines().last().unwrap_or("the watch ended");
                return Ok(Err(why.to_owned()));
            }
        }
    }
}

/// Returns whether the JSON text of a Node has the condition Ready.
pub fn is_ready(node: &str) -> bool {
    // The API server serializes a condition's status directly after its type.
    let compact: String = node.split_whitespace().collect();
    let conditions = compact.split(r#""type":"Ready","status":""#).nth(1);
    conditions.is_some_and(|rest| rest.starts_with("True"))
}

#[cfg(test)]
mod tests {
    use super::is_ready;

    #[test]
    fn node_is_ready_only_if_ready_condition_is_true() {
        let other = r#"{"type":"DiskPressure","status":"False"},"#;
        let node =
            |status: &str| format!(r#"[{other}{{ "type": "Ready", "status": "{status}" }}]"#);
        assert!(is_ready(&node("True")));
        assert!(!is_ready(&node("False")));
        assert!(!is_ready(&node("Unknown")));
        assert!(!is_ready(other));
    }
}
