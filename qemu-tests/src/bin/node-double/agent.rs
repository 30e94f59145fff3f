//! Mocks `machined.service`: runs the agent under test and restarts it whenever it exits.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use rustix::process::Pid;
use tokio::process::Command;

use crate::clock;
use crate::units::{AGENT, Units};

/// The unit's RestartSec.
const RESTART_DELAY: Duration = Duration::from_secs(1);

pub(crate) const AGENT_PROGRAM: &str = "/opt/machined";
const LOG: &str = "/var/log/machined.log";
const CREDENTIALS: &str = "/run/credentials";
/// The node's own DMI strings, because the host may be a cloud VM.
const DMI_DIR: &str = "/run/dmi";

pub(crate) async fn supervise(units: Units) -> anyhow::Result<()> {
    loop {
        let log = File::options().create(true).append(true).open(LOG)?;
        let invocation_id = std::fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        let mut command = Command::from(clock::command(AGENT_PROGRAM));
        command
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin")
            .env("INVOCATION_ID", invocation_id.trim().replace('-', ""))
            .env("DBUS_SYSTEM_BUS_ADDRESS", crate::bus::ADDRESS)
            .env("CREDENTIALS_DIRECTORY", CREDENTIALS)
            .env("MACHINED_DMI_DIR", DMI_DIR)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let mut child = command.spawn().context("start the agent")?;
        clock::resume(child.id())?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        units.change(AGENT, |unit| unit.pid = pid);
        units.mark_running(AGENT);
        let status = child.wait().await?;
        units.change(AGENT, |unit| {
            (unit.active, unit.sub, unit.pid) = ("activating", "auto-restart", None);
            unit.restarts += 1;
        });
        if units.is_shutting_down() {
            return Ok(());
        }
        println!("node: the agent ended: {status}");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
