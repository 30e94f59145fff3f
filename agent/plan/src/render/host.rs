//! Files of the host itself.

use std::collections::BTreeMap;

use machine_config::{MachineConfig, Network, ProxyMode};

use super::{hardware, network, syslog, volumes};
use crate::files::RenderedFile;

/// What modules are told when they are loaded, whoever loads them.
pub(crate) const MODULE_PARAMETERS: &str = "/etc/modprobe.d/90-machined.conf";

/// What Kubernetes needs of the kernel, before the user's own settings.
const SYSCTLS: [(&str, &str); 9] = [
    // Watches of many pods' logs and config: the kernel's 128 instances are soon used up.
    ("fs.inotify.max_user_instances", "8192"),
    // A node that oopsed is worth less than one that reboots. The kubelet sets these too, and
    // refuses to start with `protectKernelDefaults` if they are otherwise.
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

/// What the kernel keeps free for moments in which it cannot wait, in kB: this on any machine once it knows huge pages, and
/// nearly three times as much is nobody's then, a twentieth of 4 GB. Without them it would keep 8 MB there.
const MOST_FREE: u64 = 66_000;

/// What of these a machine needs that is no node.
const OF_ANY: [&str; 2] = ["kernel.panic", "kernel.panic_on_oops"];

/// Modules that must be there before the settings above can be made.
const MODULES: [&str; 2] = ["overlay", "br_netfilter"];

/// What kube-proxy asks for in its mode `ipvs`; other schedulers than these come when they are named.
const IPVS: [&str; 5] = ["ip_vs", "ip_vs_rr", "ip_vs_wrr", "ip_vs_sh", "nf_conntrack"];

/// Name, network, time, DNS and kernel settings of the machine, which has so much memory in kB.
#[must_use]
pub fn host(config: &MachineConfig, memory: Option<u64>) -> Vec<RenderedFile> {
    host_with_network(config, config.network(), memory)
}

/// Like [`host`], with `network` in place of the config's interfaces, DNS and time servers.
pub(crate) fn host_with_network(
    config: &MachineConfig,
    network: &Network,
    memory: Option<u64>,
) -> Vec<RenderedFile> {
    let mut files = vec![
        RenderedFile::public("/etc/hostname", format!("{}\n", config.hostname())),
        // Static binaries resolve names without nss-myhostname.
        RenderedFile::public("/etc/hosts", hosts(config)),
        RenderedFile::public("/etc/modules-load.d/90-machined.conf", modules(config)),
        RenderedFile::public("/etc/sysctl.d/90-machined.conf", sysctls(config, memory)),
    ];
    // The unit that loads modules is told by its own file, and reads this one too.
    let parameters = config.module_parameters().iter();
    let options: String = parameters
        .map(|(name, words)| format!("options {name} {words}\n"))
        .collect();
    if !options.is_empty() {
        files.push(RenderedFile::public(MODULE_PARAMETERS, options));
    }
    files.extend(network::network(network));
    files.extend(hardware::hardware(config));
    files.extend(volumes::volumes(config));
    files.extend(syslog::syslog(config));
    files
}

fn hosts(config: &MachineConfig) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
    for (ip, names) in &config.network().hosts {
        text.push_str(&format!("{ip} {}\n", names.join(" ")));
    }
    text
}

/// The modules that a config has loaded.
pub(crate) fn module_names(config: &MachineConfig) -> Vec<String> {
    let mut names: Vec<&str> = if config.role().has_node() {
        MODULES.to_vec()
    } else {
        Vec::new()
    };
    let proxy = config.proxy();
    if config.role().has_node() && proxy.enabled && proxy.mode == ProxyMode::Ipvs {
        names.extend(IPVS);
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

fn modules(config: &MachineConfig) -> String {
    let line = |name: &String| match config.module_parameters().get(name) {
        // So that it is told where they are others.
        Some(words) => format!("# {name} {words}\n{name}\n"),
        None => format!("{name}\n"),
    };
    module_names(config).iter().map(line).collect()
}

/// The kernel parameters that a config sets on any machine.
pub(crate) fn sysctl_names(config: &MachineConfig, memory: Option<u64>) -> Vec<String> {
    sysctl_settings(config, memory).into_keys().collect()
}

fn sysctls(config: &MachineConfig, memory: Option<u64>) -> String {
    let settings = sysctl_settings(config, memory);
    let line = |(key, value): (&String, &String)| format!("{key} = {value}\n");
    settings.iter().map(line).collect()
}

fn sysctl_settings(config: &MachineConfig, memory: Option<u64>) -> BTreeMap<String, String> {
    let mut settings: BTreeMap<String, String> = SYSCTLS
        .iter()
        .filter(|(key, _)| config.role().has_node() || OF_ANY.contains(key))
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    if config.role().has_node() && config.pod_subnets().iter().any(|net| net.addr().is_ipv6()) {
        settings.insert("net.ipv6.conf.all.forwarding".to_owned(), "1".to_owned());
    }
    if let Some(free) = memory.map(|all| all / 200).filter(|free| *free < MOST_FREE) {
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
    fn the_kernel_keeps_a_two_hundredth_free_and_never_more_than_by_itself() {
        let said = |settings: &str, memory| {
            let text = DOCUMENT.replace("SETTINGS", settings);
            let config = machine_config::read(text.as_bytes()).unwrap().config;
            let lines = sysctls(&config, memory);
            let line = lines.lines().find(|line| line.starts_with("vm.min_free"));
            line.map(str::to_owned)
        };
        let keeps = |free: u64| Some(format!("vm.min_free_kbytes = {free}"));
        assert_eq!(said("", Some(4_016_828)), keeps(20_084));
        assert_eq!(said("", Some(16_000_000)), None);
        assert_eq!(said("", None), None);
        let own = ", sysctls: {vm.min_free_kbytes: 90000}";
        assert_eq!(said(own, Some(4_016_828)), keeps(90_000));
    }
    #[test]
    fn a_module_has_its_parameters_where_its_loader_looks() {
        let text = DOCUMENT.replace(
            "SETTINGS",
            ", kernelModules: [nvme_tcp, nf_conntrack hashsize=131072]",
        );
        let config = machine_config::read(text.as_bytes()).unwrap().config;
        let files = host(&config, None);
        let of = |path: &str| {
            files
                .iter()
                .find(|file| file.path == path)
                .unwrap()
                .content
                .expose()
        };
        assert_eq!(
            of("/etc/modprobe.d/90-machined.conf"),
            "options nf_conntrack hashsize=131072\n"
        );
        let loaded = of("/etc/modules-load.d/90-machined.conf");
        assert!(
            loaded.ends_with("nvme_tcp\n# nf_conntrack hashsize=131072\nnf_conntrack\n"),
            "{loaded}"
        );
    }
}
