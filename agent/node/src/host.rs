//! Adapters for the operating system: systemd, the journal, the running kernel, the firmware and
//! external commands.

pub(crate) mod boot_order;
pub mod clock;
pub mod cmdline;
pub(crate) mod console;
pub mod container;
pub mod devices;
pub(crate) mod firmware;
pub mod hardware_watchdog;
pub mod image;
pub mod journal;
pub(crate) mod logind;
pub mod pressure;
pub(crate) mod programs;
pub mod systemd;
pub mod tpm;

use std::path::Path;

/// Whether the kernel has a sysctl at this path below `/proc/sys`.
pub fn has_sysctl(path: &str) -> bool {
    Path::new("/proc/sys").join(path).exists()
}

/// Whether a kernel module is loaded. Some built-in modules are not detected.
pub fn is_module_loaded(name: &str) -> bool {
    let name = name.replace('-', "_");
    Path::new("/sys/module").join(name).exists()
}
