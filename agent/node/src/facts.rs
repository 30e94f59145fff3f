//! Collects the facts about the host that rendering needs, such as its addresses, nameservers and
//! memory.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use machine_config::{MachineConfig, NetworkSettings};
use machine_plan::extensions::ExtensionFacts;
use machine_plan::facts::HostFacts;
use machine_plan::network::address::choose_node_ip;

use super::NodeError;
use crate::host::{cmdline, container};
use crate::network::interfaces::{
    default_route_interfaces, host_interface_addresses, mtu, upstream_dns_servers,
};
use crate::network::stable_address;

/// Returns the kernel's hostname, or an empty string if it is not valid UTF-8.
pub fn hostname() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_default()
}

/// Sets the kernel's hostname.
pub fn set_hostname(name: &str) -> Result<(), NodeError> {
    nix::unistd::sethostname(name).map_err(|e| NodeError::File {
        operation: "set the hostname to",
        path: name.to_owned(),
        source: e.into(),
    })
}

/// Collects the host facts. The addresses are those of interfaces that are up, except loopback,
/// link-local and virtual IP addresses. `node_ip` is one of them, or `0.0.0.0` while none is
/// suitable.
pub fn observe_host(config: &MachineConfig) -> HostFacts {
    let virtual_ip = config.virtual_ip().map(|options| options.address);
    let is_not_virtual = |ip: IpAddr| config.virtual_ips().all(|other| other != ip);
    let all = host_interface_addresses().filter(|(_, net)| is_not_virtual(net.addr()));
    let mut all: Vec<(String, IpNet)> = all.collect();
    // Prefer an address on the interface with the default route, unless the config selects another.
    let default_routes = default_route_interfaces();
    let flags = stable_address::parse_ipv6_flags(
        &std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default(),
    );
    let members = config.dedicated_etcd_addresses().into_iter().flatten();
    let configured: Vec<_> = config
        .control_plane_addresses()
        .iter()
        .chain(members)
        .copied()
        .collect();
    let interface_order: Vec<_> = all.iter().map(|(name, _)| name.clone()).collect();
    all.sort_by_key(|(name, net)| {
        let v4 = net.addr().is_ipv4();
        let has_default_route = default_routes.contains(&(name.clone(), v4));
        let position = interface_order.iter().position(|other| other == name);
        (
            !has_default_route,
            !v4,
            position,
            stable_address::node_ip_rank(net, &flags, &configured),
        )
    });
    let addresses: Vec<IpAddr> = all.iter().map(|(_, net)| net.addr()).collect();
    let node_ip = choose_node_ip(config, &addresses).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let node_entry = all.iter().find(|(_, net)| net.addr() == node_ip);
    let interface = node_entry.map(|(name, _)| name.clone());
    let on_same_interface = all
        .iter()
        .filter(|(name, _)| Some(name) == interface.as_ref());
    let subnets: BTreeSet<IpNet> = on_same_interface.map(|(_, net)| net.trunc()).collect();
    let contains_virtual_ip = |net: &IpNet| virtual_ip.is_some_and(|ip| net.contains(&ip));
    // Prefer the node's own interface, because the virtual IP may be in the subnets of several
    // interfaces.
    let mut others = all
        .iter()
        .filter(|_| !subnets.iter().any(contains_virtual_ip));
    let shared_interface = others.find(|(_, net)| contains_virtual_ip(net));
    let shared_interface = shared_interface.map(|(name, _)| name.clone());
    HostFacts {
        node_ip,
        shared_interface,
        mtu: interface.as_deref().and_then(mtu),
        interface,
        addresses,
        subnets: subnets.into_iter().collect(),
        control_planes: Vec::new(),
        peer_addresses: Vec::new(),
        nameservers: upstream_dns_servers(),
        seed_network: NetworkSettings::default(),
        platform: Box::default(),
        extensions: ExtensionFacts::default(),
        memory: total_memory_kb(),
        kernel_arguments: cmdline::has_arguments_from_machine_config(),
        swap: crate::storage::swap::is_swap_active(),
        resolv_conf_stub: true,
        container: container::is_container(),
    }
}

/// Returns the machine's total memory in kB.
pub fn total_memory_kb() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    total?.trim().strip_suffix(" kB")?.parse().ok()
}
