//! Reads the command line of the running kernel.

use machine_plan::upgrade::boot_entries::CONFIG_KERNEL_ARGS_SEPARATOR;

/// Whether the kernel was started with arguments from the config.
pub fn has_arguments_from_machine_config() -> bool {
    read()
        .split_whitespace()
        .any(|word| word == CONFIG_KERNEL_ARGS_SEPARATOR)
}

/// Returns the running kernel's arguments that came from the config. They are at the end of the
/// command line, after a marker.
pub fn config_arguments() -> Vec<String> {
    let running = read();
    let words = running
        .split_whitespace()
        .skip_while(|word| *word != CONFIG_KERNEL_ARGS_SEPARATOR);
    words.skip(1).map(str::to_owned).collect()
}

/// Returns the whole kernel command line, or an empty string if it cannot be read.
pub fn read() -> String {
    std::fs::read_to_string("/proc/cmdline").unwrap_or_default()
}
