//! Sets the system clock, and reads the synchronization state of systemd-timesyncd.

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

/// timesyncd touches this file after each synchronization, and also every minute
/// (`SaveIntervalSec=`) without one.
const SAVED_CLOCK_FILE: &str = "/var/lib/systemd/timesync/clock";
/// This file exists once the clock has been synchronized with a time server in this boot.
const SYNCHRONIZED_MARKER: &str = "/run/systemd/timesync/synchronized";

/// Returns the last time that timesyncd saved, in Unix milliseconds, or `None` if it never saved
/// one.
pub fn timesyncd_saved_time_ms() -> Option<i64> {
    let modified = std::fs::metadata(SAVED_CLOCK_FILE).and_then(|metadata| metadata.modified());
    let since = modified.ok()?.duration_since(UNIX_EPOCH).ok()?;
    i64::try_from(since.as_millis()).ok()
}

/// Whether the clock has been synchronized with a time server in this boot.
pub fn is_synchronized() -> bool {
    Path::new(SYNCHRONIZED_MARKER).exists()
}

/// Sets the system clock to `ms`, in Unix milliseconds, rounded down to the second.
pub fn set_system_time(ms: i64) -> io::Result<()> {
    clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::new(ms / 1000, 0)).map_err(Into::into)
}
