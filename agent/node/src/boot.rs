//! Reads the boot ID and the clocks from the kernel, and writes messages to the machine's consoles.

use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::time::now_ms;

/// A point in time as the ledger records it: the boot ID, the time since boot and the wall clock.
#[derive(Debug, Clone)]
pub struct ClockReading {
    /// The random ID that the kernel assigned to this boot.
    pub boot_id: String,
    /// Milliseconds since boot (`CLOCK_BOOTTIME`).
    pub boottime_ms: u64,
    /// Wall clock time in milliseconds since the Unix epoch. It is stored only for display.
    pub wall_ms: i64,
}

/// Returns the kernel's random ID for this boot, or an empty string if it cannot be read.
pub fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// Returns systemd's invocation ID, which changes each time the agent starts. Falls back to the
/// boot ID outside systemd.
pub fn invocation_id() -> String {
    std::env::var("INVOCATION_ID").unwrap_or_else(|_| boot_id())
}

/// Returns the clock function from which the ledger reads the current time.
pub fn ledger_clock_fn() -> impl Fn() -> ClockReading + Send + Sync + 'static {
    let boot_id = boot_id();
    move || ClockReading {
        boot_id: boot_id.clone(),
        boottime_ms: boottime_ms(),
        wall_ms: now_ms(),
    }
}

/// Returns the time since boot, rounded down to whole seconds.
pub fn uptime() -> Duration {
    Duration::from_secs(boottime_ms() / 1000)
}

// Reading this clock cannot fail on Linux. The fallback value 0 would only make a config in `try`
// mode expire early.
fn boottime_ms() -> u64 {
    let Ok(time) = clock_gettime(ClockId::CLOCK_BOOTTIME) else {
        return 0;
    };
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds * 1000 + u64::try_from(time.tv_nsec() / 1_000_000).unwrap_or(0)
}

/// Writes `text` to every active console, because a server can have both a screen and a serial port
/// and either may be in use. Logs the text instead if no console can be written.
pub fn write_to_consoles(text: &str) {
    let active = std::fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
    let mut names: Vec<&str> = active.split_whitespace().collect();
    // The last active console is the device behind `/dev/console`, so open it by that name.
    names.pop();
    names.push("console");
    names.append(&mut fallback_terminals(&active));
    // Add carriage returns because the console may be in raw mode.
    let lines = text.replace('\n', "\r\n");
    let mut written = false;
    for name in names {
        let opened = std::fs::OpenOptions::new()
            .write(true)
            .open(format!("/dev/{name}"));
        written |= opened.is_ok_and(|mut tty| write!(tty, "\r\n{lines}\r\n").is_ok());
    }
    if !written {
        tracing::info!("cannot write this message to any console: {text}");
    }
}

/// Returns the console banner for a machine that has no config yet. `command` is the `machinectl`
/// subcommand that the banner tells the user to run.
pub fn maintenance_banner(addresses: &[IpAddr], command: &str, code: Option<&str>) -> String {
    let endpoints: Vec<_> = addresses
        .iter()
        .map(|ip| std::net::SocketAddr::new(*ip, machined_proto::PORT).to_string())
        .collect();
    let endpoints = if endpoints.is_empty() {
        "no address yet".to_owned()
    } else {
        endpoints.join(", ")
    };
    match code {
        Some(code) => format!(
            "machined: maintenance, waiting for a config at {endpoints}\n\
             machined: enrolment code {code}\n\
             machined: machinectl {command} -n ADDRESS -f FILE --code {code}"
        ),
        None => format!(
            "machined: maintenance, waiting for a config at {endpoints}\n\
             machined: enrolment uses the bundle that was supplied at boot"
        ),
    }
}

/// Returns the terminals to use in addition to the kernel's active consoles.
///
/// The arm64 command line names no serial port. The kernel then uses the port in the ACPI table SPCR,
/// but ignores the port in a device tree because of `console=tty0`. iPXE drops `console=tty0`.
pub(crate) fn fallback_terminals(active: &str) -> Vec<&'static str> {
    if !cfg!(target_arch = "aarch64") {
        return Vec::new();
    }
    missing_terminals(active, |name| {
        std::path::Path::new("/dev").join(name).exists()
    })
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
