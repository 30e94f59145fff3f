//! Renders the hardware settings: udev rules, the watchdog, swap, the iSCSI initiator name and
//! kernel arguments.

use machine_config::MachineConfig;

use crate::files::RenderedFile;

/// The file with the config's udev rules.
pub const UDEV_RULES: &str = "/etc/udev/rules.d/90-machined.rules";
/// The systemd drop-in that sets how long the hardware watchdog waits before it resets a hung
/// machine.
pub const WATCHDOG: &str = "/etc/systemd/system.conf.d/90-machined.conf";
/// The file with the machine's iSCSI initiator name.
pub const ISCSI: &str = "/etc/iscsi/initiatorname.iscsi";

/// The file that holds the size of the swap space for pods, in bytes.
pub const SWAP: &str = "/etc/machined-swap/bytes";

/// The file with the extra arguments that the boot loader appends to the kernel command line.
pub const KERNEL_ARGUMENTS: &str = "/etc/kernel/cmdline";

/// Renders the file with the extra kernel arguments. If the config has none but the running kernel
/// was booted with some (`booted_with_extra`), renders an empty file so that they are removed.
#[must_use]
pub fn kernel_arguments(config: &MachineConfig, added: bool) -> Option<RenderedFile> {
    let wanted = &config.hardware().kernel_arguments;
    let text = wanted.join(" ") + "\n";
    (added || !wanted.is_empty()).then(|| RenderedFile::public(KERNEL_ARGUMENTS, text))
}

/// Renders the files for the udev rules, watchdog, swap and iSCSI settings that the config
/// contains.
pub(super) fn hardware(config: &MachineConfig) -> Vec<RenderedFile> {
    let hardware = config.hardware();
    let mut files = Vec::new();
    if !hardware.udev_rules.is_empty() {
        let text = hardware.udev_rules.join("\n") + "\n";
        files.push(RenderedFile::public(UDEV_RULES, text));
    }
    if let Some(timeout) = hardware.watchdog {
        let text = format!("[Manager]\nRuntimeWatchdogSec={}s\n", timeout.as_secs());
        files.push(RenderedFile::public(WATCHDOG, text));
    }
    if let Some(bytes) = hardware.swap {
        files.push(RenderedFile::public(SWAP, format!("{bytes}\n")));
    }
    if let Some(name) = &hardware.iscsi_initiator {
        files.push(RenderedFile::public(
            ISCSI,
            format!("InitiatorName={name}\n"),
        ));
    }
    files
}
