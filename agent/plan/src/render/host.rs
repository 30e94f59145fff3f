//! Renders the host's own files: hostname, `/etc/hosts`, kernel modules and sysctls.

use std::collections::BTreeMap;

use machine_config::{MachineConfig, NetworkSettings};

use super::{hardware, network, syslog, volumes};
use crate::render::files::RenderedFile;

/// The modprobe config with the kernel module parameters. They apply no matter what loads the
/// module.
pub(crate) const MODULE_PARAMETERS_FILE: &str = "/etc/modprobe.d/90-machined.conf";

/// The sysctls that Kubernetes needs. The user's sysctls override them.
const DEFAULT_SYSCTLS: [(&str, &str); 9] = [
    // Watching the logs and config of many pods quickly exhausts the kernel's default of 128
    // instances.
    ("fs.inotify.max_user_instances", "8192"),
    // Rebooting is better than running on after a kernel oops. kubelet sets these too, and with
    // `protectKernelDefaults` refuses to start if they differ.
    ("kernel.panic", "10"),
    ("kernel.panic_on_oops", "1"),
    // Service addresses must work between pods on the same bridge.
    ("net.bridge.bridge-nf-call-ip6tables", "1"),
    ("net.bridge.bridge-nf-call-iptables", "1"),
    ("net.ipv4.conf.all.forwarding", "1"),
    ("net.ipv4.ip_forward", "1"),
    ("vm.overcommit_memory", "1"),
    ("vm.panic_on_oom", "0"),
];

/// The kernel's default `vm.min_free_kbytes` when huge pages are enabled, in kB. This reserve for
/// allocations that cannot wait makes nearly three times as much memory unusable, which is 5% of a
/// 4 GB machine. Without huge pages, that machine would reserve 8 MB. Small machines therefore get
/// a lower value.
const KERNEL_MIN_FREE_KBYTES: u64 = 66_000;

/// The default sysctls that also apply to a machine that is not a Kubernetes node.
const NON_NODE_SYSCTLS: [&str; 2] = ["kernel.panic", "kernel.panic_on_oops"];

/// The kernel modules that a node must load before the default sysctls can be set.
const NODE_MODULES: [&str; 2] = ["overlay", "br_netfilter"];

/// The kernel modules that kube-proxy needs in `ipvs` mode. Other IPVS schedulers are loaded on
/// demand.
const IPVS_MODULES: [&str; 5] = ["ip_vs", "ip_vs_rr", "ip_vs_wrr", "ip_vs_sh", "nf_conntrack"];

/// Renders the machine's hostname, network, time, DNS and kernel settings. `memory` is the
/// machine's memory in kB.
#[must_use]
pub fn host_files(config: &MachineConfig, memory: Option<u64>) -> Vec<RenderedFile> {
    host_files_with_network(config, config.network(), memory)
}

/// Like [`host_files`], with `network` in place of the config's interfaces, DNS and time servers.
pub(crate) fn host_files_with_network(
    config: &MachineConfig,
    network: &NetworkSettings,
    memory: Option<u64>,
) -> Vec<RenderedFile> {
    let mut files = vec![
        RenderedFile::world_readable("/etc/hostname", format!("{}\n", config.hostname())),
        // Static binaries cannot use nss-myhostname, so they need this file.
        RenderedFile::world_readable("/etc/hosts", hosts_file_text(config)),
        RenderedFile::world_readable(
            "/etc/modules-load.d/90-machined.conf",
            modules_load_text(config),
        ),
        RenderedFile::world_readable(
            "/etc/sysctl.d/90-machined.conf",
            sysctl_file_text(config, memory),
        ),
    ];
    // The unit that loads modules is restarted only when its own file changes, and then reads this
    // file too.
    let parameters = config.module_parameters().iter();
    let options: String = parameters
        .map(|(name, parameters_text)| format!("options {name} {parameters_text}\n"))
        .collect();
    if !options.is_empty() {
        files.push(RenderedFile::world_readable(
            MODULE_PARAMETERS_FILE,
            options,
        ));
    }
    files.extend(network::network_files(network));
    files.extend(hardware::hardware_files(config));
    files.extend(volumes::render_volumes_file(config));
    files.extend(volumes::render_mirror_selectors_file(config));
    files.extend(syslog::render_syslog_files(config));
    files
}

fn hosts_file_text(config: &MachineConfig) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
    for (ip, names) in &config.network().hosts {
        text.push_str(&format!("{ip} {}\n", names.join(" ")));
    }
    text
}

/// Returns the kernel modules to load for this config.
pub(crate) fn kernel_modules_to_load(config: &MachineConfig) -> Vec<String> {
    let mut names: Vec<&str> = if config.role().is_kubernetes_node() {
        NODE_MODULES.to_vec()
    } else {
        Vec::new()
    };
    if super::firewall::uses_ipvs(config) {
        names.extend(IPVS_MODULES);
    }
    if config.hardware().iscsi_initiator.is_some() {
        names.push("iscsi_tcp");
    }
    for module in config.kernel_modules() {
        if !names.contains(&module.as_str()) {
            names.push(module);
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

fn modules_load_text(config: &MachineConfig) -> String {
    let line = |name: &String| match config.module_parameters().get(name) {
        // Include the parameters as a comment, so that changing them changes this file and restarts
        // the unit.
        Some(parameters_text) => format!("# {name} {parameters_text}\n{name}\n"),
        None => format!("{name}\n"),
    };
    kernel_modules_to_load(config).iter().map(line).collect()
}

/// Returns the names of the sysctls that are set for this config.
pub(crate) fn sysctl_names(config: &MachineConfig, memory: Option<u64>) -> Vec<String> {
    sysctl_settings(config, memory).into_keys().collect()
}

fn sysctl_file_text(config: &MachineConfig, memory: Option<u64>) -> String {
    let settings = sysctl_settings(config, memory);
    let line = |(key, value): (&String, &String)| format!("{key} = {value}\n");
    settings.iter().map(line).collect()
}

fn sysctl_settings(config: &MachineConfig, memory: Option<u64>) -> BTreeMap<String, String> {
    let mut settings: BTreeMap<String, String> = DEFAULT_SYSCTLS
        .iter()
        .filter(|(key, _)| config.role().is_kubernetes_node() || NON_NODE_SYSCTLS.contains(key))
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    if config.role().is_kubernetes_node()
        && config.pod_subnets().iter().any(|net| net.addr().is_ipv6())
    {
        settings.insert("net.ipv6.conf.all.forwarding".to_owned(), "1".to_owned());
    }
    if let Some(free) = memory
        .map(|total| total / 200)
        .filter(|free| *free < KERNEL_MIN_FREE_KBYTES)
    {
        settings.insert("vm.min_free_kbytes".to_owned(), free.to_string());
    }
    settings.extend(config.sysctls().clone());
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "apiVersion: machined/v1\nkind: MachineConfig\n\
        machine: {role: worker, hostname: w1SETTINGS}\n\
        cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}\n";

    #[test]
    fn min_free_kbytes_is_half_a_percent_of_ram_at_most_the_kernel_default() {
        let min_free_line = |settings: &str, memory| {
            let text = DOCUMENT.replace("SETTINGS", settings);
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            let lines = sysctl_file_text(&config, memory);
            let line = lines.lines().find(|line| line.starts_with("vm.min_free"));
            line.map(str::to_owned)
        };
        let line_for = |free: u64| Some(format!("vm.min_free_kbytes = {free}"));
        assert_eq!(min_free_line("", Some(4_016_828)), line_for(20_084));
        assert_eq!(min_free_line("", Some(16_000_000)), None);
        assert_eq!(min_free_line("", None), None);
        let user_setting = ", sysctls: {vm.min_free_kbytes: 90000}";
        assert_eq!(
            min_free_line(user_setting, Some(4_016_828)),
            line_for(90_000)
        );
    }
    #[test]
    fn kernel_module_parameters_are_written_to_modprobe_d() {
        let text = DOCUMENT.replace(
            "SETTINGS",
            ", kernelModules: [nvme_tcp, nf_conntrack hashsize=131072]",
        );
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let files = host_files(&config, None);
        let content_of = |path: &str| {
            files
                .iter()
                .find(|file| file.path == path)
                .unwrap()
                .content
                .expose()
        };
        assert_eq!(
            content_of("/etc/modprobe.d/90-machined.conf"),
            "options nf_conntrack hashsize=131072\n"
        );
        let loaded = content_of("/etc/modules-load.d/90-machined.conf");
        assert!(
            loaded.ends_with("nvme_tcp\n# nf_conntrack hashsize=131072\nnf_conntrack\n"),
            "{loaded}"
        );
    }
}
