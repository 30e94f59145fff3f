//! Renders the hardware settings: udev rules, the watchdog, swap, NIC offloads and ring sizes, the
//! iSCSI initiator name and kernel arguments.

use machine_config::MachineConfig;

use crate::render::files::RenderedFile;

/// The file with the config's udev rules.
pub const UDEV_RULES_FILE: &str = "/etc/udev/rules.d/90-machined.rules";
/// The systemd drop-in that sets how long the hardware watchdog waits before it resets a hung
/// machine.
pub const WATCHDOG_DROP_IN_FILE: &str = "/etc/systemd/system.conf.d/90-machined.conf";
/// The file with the machine's iSCSI initiator name.
pub const ISCSI_INITIATOR_FILE: &str = "/etc/iscsi/initiatorname.iscsi";

/// The file that holds the size of the swap space for pods, in bytes.
pub const SWAP_SIZE_FILE: &str = "/etc/machined-swap/bytes";

/// The file with the NIC offloads and ring sizes. A udev rule in the image also has this path.
pub const ETHERNET_SETTINGS_FILE: &str = "/etc/machined-ethernet/settings.json";

/// The file with the extra arguments that the boot loader appends to the kernel command line.
pub const KERNEL_CMDLINE_FILE: &str = "/etc/kernel/cmdline";

/// Renders the file with the extra kernel arguments. If the config has none but the running kernel
/// was booted with some (`booted_with_extra`), renders an empty file so that they are removed.
#[must_use]
pub fn kernel_cmdline_file(
    config: &MachineConfig,
    booted_with_extra: bool,
) -> Option<RenderedFile> {
    let wanted = &config.hardware().kernel_arguments;
    let text = wanted.join(" ") + "\n";
    (booted_with_extra || !wanted.is_empty())
        .then(|| RenderedFile::world_readable(KERNEL_CMDLINE_FILE, text))
}

/// Renders the files for the udev rules, watchdog, swap, NIC and iSCSI settings that the config
/// contains.
pub(super) fn hardware_files(config: &MachineConfig) -> Vec<RenderedFile> {
    let hardware = config.hardware();
    let mut files = Vec::new();
    if !hardware.udev_rules.is_empty() {
        let text = hardware.udev_rules.join("\n") + "\n";
        files.push(RenderedFile::world_readable(UDEV_RULES_FILE, text));
    }
    if let Some(timeout) = hardware.watchdog {
        let text = format!("[Manager]\nRuntimeWatchdogSec={}s\n", timeout.as_secs());
        files.push(RenderedFile::world_readable(WATCHDOG_DROP_IN_FILE, text));
    }
    if let Some(bytes) = hardware.swap {
        files.push(RenderedFile::world_readable(
            SWAP_SIZE_FILE,
            format!("{bytes}\n"),
        ));
    }
    let ethernet = &config.network().ethernet;
    if !ethernet.is_empty()
        && let Ok(text) = serde_json::to_string_pretty(ethernet)
    {
        files.push(RenderedFile::world_readable(
            ETHERNET_SETTINGS_FILE,
            text + "\n",
        ));
    }
    if let Some(name) = &hardware.iscsi_initiator {
        files.push(RenderedFile::world_readable(
            ISCSI_INITIATOR_FILE,
            format!("InitiatorName={name}\n"),
        ));
    }
    files
}
