//! Reads what an operator types on the machine's screen or serial console.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use machine_config::Architecture;
use rustix::fs::OFlags;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

/// The longest line that a terminal passes on, in bytes.
const MAX_LINE_BYTES: usize = 4096;

/// Returns the terminals to use in addition to the kernel's active consoles.
///
/// The arm64 command line names no serial port. The kernel then uses the port in the ACPI table SPCR,
/// but ignores the port in a device tree because of `console=tty0`. iPXE drops `console=tty0`.
pub(crate) fn fallback_terminals(active: &str) -> Vec<&'static str> {
    if Architecture::NATIVE != Architecture::Arm64 {
        return Vec::new();
    }
    missing_terminals(active, |name| Path::new("/dev").join(name).exists())
}

/// Returns the screen if it is not active, and the first serial port if no port is active.
fn missing_terminals(active: &str, exists: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let has_screen = active.split_whitespace().any(|name| name == "tty0");
    let has_port = active.split_whitespace().any(|name| name != "tty0");
    let screen = (!has_screen).then_some("tty0");
    let mut ports = ["ttyAMA0", "ttyS0"].into_iter();
    let port = ports.find(|name| !has_port && exists(name));
    screen.into_iter().chain(port).collect()
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screen_and_serial_port_are_added_only_if_the_kernel_does_not_use_them() {
        assert_eq!(missing_terminals("tty0\n", |_| true), ["ttyAMA0"]);
        assert_eq!(missing_terminals("tty0", |name| name == "ttyS0"), ["ttyS0"]);
        assert_eq!(missing_terminals("ttyAMA0", |_| true), ["tty0"]);
        assert!(missing_terminals("ttyAMA1 tty0", |_| true).is_empty());
    }
}
