//! A machine's console: a pseudo-terminal whose output goes to the launcher's log.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use rustix::io::{FdFlags, fcntl_setfd};

/// A longer log is emptied, so that a machine cannot fill the host's disk.
const MAX_LOG_BYTES: i64 = 16 << 20;

/// Reads fail for a moment when systemd hangs up the terminal.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The machine's end of the pseudo-terminal.
pub struct Console {
    pub path: PathBuf,
    /// Keeps the terminal open between boots.
    _terminal: OwnedFd,
}

impl Console {
    /// Creates a terminal for the user `owner`, and copies its output until the process exits.
    pub fn open(owner: u32) -> anyhow::Result<Self> {
        let open = || {
            let pty = nix::pty::openpty(None, None)?;
            for end in [&pty.master, &pty.slave] {
                fcntl_setfd(end, FdFlags::CLOEXEC)?;
            }
            fchown(&pty.slave, Some(owner), Some(owner))?;
            let path = nix::unistd::ttyname(&pty.slave)?;
            std::thread::spawn(move || copy_to_log(pty.master.into()));
            anyhow::Ok(Self {
                path,
                _terminal: pty.slave,
            })
        };
        open().context("cannot create the machine's console")
    }
}

/// A failed write loses only console output, so errors are ignored.
fn copy_to_log(mut master: File) {
    let (mut log, mut buffer) = (std::io::stderr(), [0; 4096]);
    loop {
        let Ok(length @ 1..) = master.read(&mut buffer) else {
            std::thread::sleep(READ_RETRY_DELAY);
            continue;
        };
        if rustix::fs::fstat(&log).is_ok_and(|file| file.st_size > MAX_LOG_BYTES) {
            let _ = rustix::fs::ftruncate(&log, 0);
        }
        let _ = log.write_all(&buffer[..length]);
    }
}
