//! Refuses the settings that a container machine cannot carry out.

use machine_config::MachineConfig;
use machine_config::types::StorageSettings;

use super::{ConfigConflict, conflict};

const NO_DISKS: &str = "has no disks";
const HOST_KERNEL: &str = "uses its host's kernel";
const NO_DEVICES: &str = "has no devices";

/// The prefixes of the sysctls that belong to a namespace, and so not to the host.
const NAMESPACED_SYSCTLS: [&str; 7] = [
    "fs.mqueue.",
    "kernel.domainname",
    "kernel.msg",
    "kernel.sem",
    "kernel.shm",
    "net.",
    "user.",
];

/// The commonly tuned sysctls that have one value for all network namespaces.
const GLOBAL_NETWORK_SYSCTLS: [&str; 7] = [
    "net.core.bpf_jit_",
    "net.core.netdev_",
    "net.core.rmem_",
    "net.core.wmem_",
    "net.netfilter.nf_conntrack_buckets",
    "net.netfilter.nf_conntrack_max",
    "net.nf_conntrack_max",
];

/// Refuses a config that needs a machine's own disks, devices, kernel or clock.
pub fn check_works_in_container(config: &MachineConfig) -> Result<(), ConfigConflict> {
    let (hardware, network) = (config.hardware(), config.network());
    let is_global = |name: &&String| {
        let name = name.replace('/', ".");
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        !is_in(&NAMESPACED_SYSCTLS) || is_in(&GLOBAL_NETWORK_SYSCTLS)
    };
    let global_sysctl = config.sysctls().keys().find(is_global);
    let sysctl_reason = global_sysctl.map(|name| format!("cannot change its host's {name}"));
    let settings = [
        ("machine.encryption", config.encrypts_disks(), NO_DISKS),
        (
            "machine.install.mirror",
            config.mirror_disk_selector().is_some(),
            NO_DISKS,
        ),
        (
            "machine.volumes",
            !config.data_volumes().is_empty(),
            NO_DISKS,
        ),
        (
            "machine.storage",
            hardware.storage != StorageSettings::default(),
            NO_DISKS,
        ),
        (
            "machine.iscsi",
            hardware.iscsi_initiator.is_some(),
            NO_DISKS,
        ),
        ("machine.swap", hardware.swap.is_some(), HOST_KERNEL),
        (
            "machine.kernelModules",
            !config.kernel_modules().is_empty(),
            HOST_KERNEL,
        ),
        (
            "machine.kernelArguments",
            !hardware.kernel_arguments.is_empty(),
            HOST_KERNEL,
        ),
        (
            "machine.extensions",
            !hardware.extensions.is_empty(),
            HOST_KERNEL,
        ),
        (
            "machine.udevRules",
            !hardware.udev_rules.is_empty(),
            NO_DEVICES,
        ),
        ("machine.watchdog", hardware.watchdog.is_some(), NO_DEVICES),
        (
            "machine.network.ethernet",
            !network.ethernet.is_empty(),
            NO_DEVICES,
        ),
        (
            "machine.network.timeServers",
            !network.time_servers.is_empty(),
            "uses its host's clock",
        ),
        (
            "machine.sysctls",
            global_sysctl.is_some(),
            sysctl_reason.as_deref().unwrap_or_default(),
        ),
    ];
    let mut refused = settings.into_iter().filter(|(_, is_set, _)| *is_set);
    let Some((field, _, reason)) = refused.next() else {
        return Ok(());
    };
    let mut message = format!("cannot work in a container machine, which {reason}");
    let others: Vec<_> = refused.map(|(field, ..)| field).collect();
    if !others.is_empty() {
        message += &format!("; the same applies to {}", others.join(", "));
    }
    let hint = "remove the setting, or test it in a cluster with --backend qemu";
    Err(conflict(field, message, hint))
}
