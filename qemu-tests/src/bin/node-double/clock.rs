//! Shifts the node's clock for tests that need it. The environment variable `OFFSET_SECONDS` gives the
//! offset in seconds.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use anyhow::Context;
use qemu_tests::netns::clock;

const DOUBLE: &str = "/proc/self/exe";

static SHIFT_ENABLED: AtomicBool = AtomicBool::new(false);
static OFFSET_SECONDS: AtomicI64 = AtomicI64::new(0);

/// Reads the offset from the environment. Call this before starting any process or thread.
pub(crate) fn init_from_env() -> anyhow::Result<()> {
    if let Ok(ahead) = std::env::var("AHEAD") {
        let ahead = ahead.parse().context("AHEAD")?;
        // This process acts as the kubelet and systemd, so it needs the shifted time too.
        clock::shift_self(ahead)?;
        OFFSET_SECONDS.store(ahead, Ordering::Relaxed);
        SHIFT_ENABLED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Returns whether this node's clock can be shifted.
pub(crate) fn is_shifted() -> bool {
    SHIFT_ENABLED.load(Ordering::Relaxed)
}

/// Builds a command for `program`. After spawning the command, call [`resume`] to let the process
/// run.
pub(crate) fn command(program: &str) -> std::process::Command {
    if is_shifted() {
        clock::command(DOUBLE, program)
    } else {
        std::process::Command::new(program)
    }
}

/// Lets a spawned process run with the node's clock offset.
pub(crate) fn resume(pid: Option<u32>) -> anyhow::Result<()> {
    match pid {
        Some(pid) if is_shifted() => clock::resume(pid, OFFSET_SECONDS.load(Ordering::Relaxed)),
        _ => Ok(()),
    }
}

/// Sets a new clock offset for all running and future processes on the node.
pub(crate) fn set_offset(ahead: &str) -> anyhow::Result<()> {
    let ahead = ahead.parse().context("the clock offset is not a number")?;
    OFFSET_SECONDS.store(ahead, Ordering::Relaxed);
    clock::shift_all(ahead)
}
