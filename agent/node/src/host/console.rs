//! Reads what an operator types on the machine's screen or serial console.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::OFlags;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::boot::fallback_terminals;

/// The longest line that a terminal passes on, in bytes.
const MAX_LINE_BYTES: usize = 4096;

/// The machine's active consoles, opened for reading without blocking.
pub struct ConsoleInput(Vec<File>);

impl ConsoleInput {
    /// Opens every active console. Consoles that cannot be opened are skipped.
    pub fn open() -> Self {
        let active = std::fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
        let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed();
        let open = |name| {
            let mut options = OpenOptions::new();
            options.read(true).custom_flags(flags);
            options.open(format!("/dev/{name}")).ok()
        };
        let mut names: Vec<&str> = active.split_whitespace().collect();
        names.append(&mut fallback_terminals(&active));
        Self(names.into_iter().filter_map(open).collect())
    }

    /// Sets whether the consoles show what is typed.
    pub fn set_echo(&self, is_on: bool) {
        for console in &self.0 {
            let changed = tcgetattr(console).and_then(|mut settings| {
                settings.local_modes.set(LocalModes::ECHO, is_on);
                tcsetattr(console, OptionalActions::Now, &settings)
            });
            if let Err(error) = changed {
                tracing::warn!("cannot change whether a console shows typed text: {error}");
            }
        }
    }

    /// Returns a line that was entered on any console, without surrounding whitespace.
    pub fn next_line(&mut self) -> Option<String> {
        let mut line = Zeroizing::new([0; MAX_LINE_BYTES]);
        self.0.iter_mut().find_map(|console| {
            let length = console.read(&mut *line).ok().filter(|length| *length > 0)?;
            Some(String::from_utf8_lossy(&line[..length]).trim().to_owned())
        })
    }
}
