//! What this kernel has.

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
