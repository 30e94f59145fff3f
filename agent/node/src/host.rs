//! The operating system: systemd, the journal, the running kernel, firmware and the programs that the agent calls.

pub mod clock;
pub mod cmdline;
pub mod devices;
pub(crate) mod firmware;
pub mod hardware_watchdog;
pub mod image;
pub mod journal;
pub(crate) mod logind;
pub mod pressure;
pub(crate) mod programs;
pub mod systemd;

use std::path::Path;

/// Whether there is a parameter at this path below `/proc/sys`.
pub fn has_parameter(path: &str) -> bool {
    Path::new("/proc/sys").join(path).exists()
}

/// Whether a module is loaded. Of those that are part of the kernel itself some do not show.
pub fn has_module(name: &str) -> bool {
    let name = name.replace('-', "_");
    Path::new("/sys/module").join(name).exists()
}
