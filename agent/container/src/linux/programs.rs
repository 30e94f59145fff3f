//! Runs the host's programs.

use std::ffi::OsStr;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

/// The time limit of each program, in seconds. The slowest program reads a `/usr` of up to 2 GiB.
const TIMEOUT_SECONDS: &str = "120";

/// Finds a program on the `PATH`, or in the directories that `su` leaves out of it.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let standard = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from);
    let directories = std::env::split_paths(&path).chain(standard);
    directories
        .filter(|directory| directory.is_absolute())
        .map(|directory| directory.join(name))
        .find(|program| program.is_file())
}

/// Like [`find`], but fails if the program is missing.
pub fn require(name: &str) -> anyhow::Result<PathBuf> {
    find(name).with_context(|| format!("the program {name} is not installed"))
}

/// Runs a program with a short `input`, and returns its standard output.
pub fn run(name: &str, arguments: &[impl AsRef<OsStr>], input: &str) -> anyhow::Result<String> {
    let mut child = Command::new(require("timeout")?)
        .args(["-s", "KILL", TIMEOUT_SECONDS])
        .arg(require(name)?)
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {name}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that exits early explains why on standard error.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{name} failed ({}): {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `ip` commands, one on each line, in the calling thread's network namespace.
pub fn ip(commands: &str) -> anyhow::Result<()> {
    run("ip", &["-batch", "-"], commands).map(drop)
}
