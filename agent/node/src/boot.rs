//! What is asked of the kernel once, and the console.

use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::time::now_ms;

/// The present moment, as far as the ledger cares.
#[derive(Debug, Clone)]
pub struct Now {
    /// The kernel's boot id.
    pub boot_id: String,
    /// CLOCK_BOOTTIME in milliseconds.
    pub boottime_ms: u64,
    /// Wall clock in milliseconds since the epoch; written down for people.
    pub wall_ms: i64,
}

/// The kernel's id of this boot.
pub fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// systemd's id of this run of the agent, another one after each start; outside systemd the boot's.
pub fn run_id() -> String {
    std::env::var("INVOCATION_ID").unwrap_or_else(|_| boot_id())
}

/// The present moment, for the ledger.
pub fn clock() -> impl Fn() -> Now + Send + Sync + 'static {
    let boot_id = boot_id();
    move || Now {
        boot_id: boot_id.clone(),
        boottime_ms: boottime_ms(),
        wall_ms: now_ms(),
    }
}

/// How long this boot has lasted, in whole seconds.
pub fn uptime() -> Duration {
    Duration::from_secs(boottime_ms() / 1000)
}

// A clock that cannot be read does not exist on Linux; 0 only ends tries early.
fn boottime_ms() -> u64 {
    let Ok(time) = clock_gettime(ClockId::CLOCK_BOOTTIME) else {
        return 0;
    };
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    seconds * 1000 + u64::try_from(time.tv_nsec() / 1_000_000).unwrap_or(0)
}

/// Writes lines for the person at the console: at each of them, since a server has a screen and a serial port, and nobody
/// knows which one is looked at. Its absence is no error.
pub fn console(text: &str) {
    let active = std::fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
    let mut names: Vec<&str> = active.split_whitespace().collect();
    // The last is the one that this leads to, whatever its kind.
    names.pop();
    names.push("console");
    // Carriage returns: the console may be raw.
    let lines = text.replace('\n', "\r\n");
    let mut written = false;
    for name in names {
        let opened = std::fs::OpenOptions::new()
            .write(true)
            .open(format!("/dev/{name}"));
        written |= opened.is_ok_and(|mut tty| write!(tty, "\r\n{lines}\r\n").is_ok());
    }
    if !written {
        tracing::info!("no console: {text}");
    }
}

/// What the console says while there is no config, and by which command of `machinectl` the machine gets one.
pub fn maintenance_banner(addresses: &[IpAddr], command: &str, code: Option<&str>) -> String {
    let at: Vec<_> = addresses
        .iter()
        .map(|ip| std::net::SocketAddr::new(*ip, machined_proto::PORT).to_string())
        .collect();
    let at = if at.is_empty() {
        "no address yet".to_owned()
    } else {
        at.join(", ")
    };
    match code {
        Some(code) => format!(
            "machined: maintenance, waiting for a config at {at}\n\
             machined: enrolment code {code}\n\
             machined: machinectl {command} -n ADDRESS -f FILE --code {code}"
        ),
        None => format!(
            "machined: maintenance, waiting for a config at {at}\n\
             machined: enrolment by the trust anchor given before boot"
        ),
    }
}
