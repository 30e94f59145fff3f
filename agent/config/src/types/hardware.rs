//! Hardware settings: kernel arguments, extensions, udev rules, the watchdog, swap and iSCSI.

use std::time::Duration;

/// The validated hardware settings of a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HardwareSettings {
    /// Arguments that are appended to the kernel command line.
    pub kernel_arguments: Vec<String>,
    /// The names of the system extensions, sorted.
    pub extensions: Vec<String>,
    /// The settings of the storage extensions.
    pub storage: super::StorageSettings,
    /// Extra udev rules, one rule per entry.
    pub udev_rules: Vec<String>,
    /// The watchdog timeout after which an unresponsive machine is rebooted. `None` disables the
    /// watchdog.
    pub watchdog: Option<Duration>,
    /// The swap space for pods in bytes. `None` disables swap.
    pub swap: Option<u64>,
    /// The machine's iSCSI initiator name. `None` if the machine does not use iSCSI.
    pub iscsi_initiator: Option<String>,
}
