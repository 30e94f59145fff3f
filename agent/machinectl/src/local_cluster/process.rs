//! Finds and stops background processes that outlive `machinectl`, using their PID files.

use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::failure::Failure;
use crate::files;

/// How long a process has to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the process that a PID file names, if that process is still running.
///
/// PIDs are reused, so a process counts only if its command line contains the PID file's path.
pub(super) fn running_pid_from_file(pid_file: &Path) -> Option<Pid> {
    let text = std::fs::read_to_string(pid_file).ok()?;
    let pid = Pid::from_raw(text.trim().parse().ok()?)?;
    let ours = command_line(pid)?.contains(pid_file.to_str()?);
    ours.then_some(pid)
}

fn command_line(pid: Pid) -> Option<String> {
    let number = pid.as_raw_nonzero();
    if let Ok(bytes) = std::fs::read(format!("/proc/{number}/cmdline")) {
        return Some(String::from_utf8_lossy(&bytes).into_owned());
    }
    if Path::new("/proc/self").exists() {
        return None;
    }
    let ps = ["-ww", "-o", "command=", "-p"];
    let output = std::process::Command::new("ps")
        .args(ps)
        .arg(number.to_string())
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Stops the process that a PID file names, with SIGTERM and then SIGKILL. `name` is for error
/// messages.
pub(super) async fn stop_by_pid_file(pid_file: &Path, name: &str) -> Result<(), Failure> {
    let Some(pid) = running_pid_from_file(pid_file) else {
        return Ok(());
    };
    let failed = |error: rustix::io::Errno| {
        Failure::failed(format!(
            "cannot stop {name}: {}",
            files::describe_io_error(&error.into())
        ))
    };
    for signal in [Signal::TERM, Signal::KILL] {
        match kill_process(pid, signal) {
            Err(rustix::io::Errno::SRCH) => return Ok(()),
            other => other.map_err(failed)?,
        }
        if tokio::time::timeout(EXIT_TIMEOUT, wait_for_exit(pid))
            .await
            .is_ok()
        {
            return Ok(());
        }
    }
    Err(Failure::failed(format!(
        "cannot stop {name} in the local cluster: process {} did not exit after SIGKILL",
        pid.as_raw_nonzero()
    )))
}

async fn wait_for_exit(pid: Pid) {
    while test_kill_process(pid).is_ok() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
