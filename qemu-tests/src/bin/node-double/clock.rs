//! The node's clock, where the harness moves it: `AHEAD` in the environment says by how many seconds.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use anyhow::Context;
use qemu_tests::netns::clock;

const DOUBLE: &str = "/proc/self/exe";

static MOVES: AtomicBool = AtomicBool::new(false);
static AHEAD: AtomicI64 = AtomicI64::new(0);

/// From the environment, before anything is started, and any thread.
pub(crate) fn read() -> anyhow::Result<()> {
    if let Ok(ahead) = std::env::var("AHEAD") {
        let ahead = ahead.parse().context("AHEAD")?;
        // It is kubelet and systemd, too.
        clock::own(ahead)?;
        AHEAD.store(ahead, Ordering::Relaxed);
        MOVES.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// A program's command; once it is started, [`begin`] has it go on.
pub(crate) fn command(program: &str) -> std::process::Command {
    if MOVES.load(Ordering::Relaxed) {
        clock::command(DOUBLE, program)
    } else {
        std::process::Command::new(program)
    }
}

/// Has it go on with the node's time.
pub(crate) fn begin(pid: Option<u32>) -> anyhow::Result<()> {
    match pid {
        Some(pid) if MOVES.load(Ordering::Relaxed) => {
            clock::begin(pid, AHEAD.load(Ordering::Relaxed))
        }
        _ => Ok(()),
    }
}

/// All that runs here is in another time from now on.
pub(crate) fn leap(ahead: &str) -> anyhow::Result<()> {
    let ahead = ahead.parse().context("no number")?;
    AHEAD.store(ahead, Ordering::Relaxed);
    clock::leap(ahead)
}
