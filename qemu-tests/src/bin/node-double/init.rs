//! The node's PID 1. It only reaps orphaned processes. When it exits, the kernel kills all other
//! processes of the node.

use std::process::ExitCode;

use anyhow::{Context, bail};
use rustix::process::{WaitOptions, wait};

use crate::clock;

pub(crate) fn run() -> anyhow::Result<ExitCode> {
    let child = clock::command("/proc/self/exe")
        .arg("system")
        .spawn()
        .context("start the node's system")?;
    clock::resume(Some(child.id()))?;
    let system = i32::try_from(child.id())?;
    loop {
        let Some((pid, status)) = wait(WaitOptions::empty())? else {
            bail!("no child process to wait for");
        };
        if pid.as_raw_nonzero().get() == system {
            let code = status.exit_status().unwrap_or(1);
            return Ok(ExitCode::from(u8::try_from(code)?));
        }
    }
}
