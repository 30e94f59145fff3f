//! Collects the facts about the host that rendering needs, such as its addresses, nameservers and
//! memory.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use machine_config::{MachineConfig, Network};
use machine_plan::address::choose_node_ip;
use machine_plan::facts::HostFacts;

use super::NodeError;
use crate::host::cmdline;
use crate::network::interfaces::{interfaces, mtu, nameservers, outward};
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
pub fn look(config: &MachineConfig) -> HostFacts {
    let borrowed = config.virtual_ip().map(|wish| wish.address);
    let ours = |ip: IpAddr| config.virtual_ips().all(|one| one != ip);
    let all = interfaces().filter(|(_, net)| ours(net.addr()));
    let mut all: Vec<(String, IpNet)> = all.collect();
    // Prefer an address on the interface with the default route, unless the config selects another.
    let outward = outward();
    let flags =
        stable_address::flags(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    let members = config.etcd_members().into_iter().flatten();
    let named: Vec<_> = config
        .control_planes()
        .iter()
        .chain(members)
        .copied()
        .collect();
    let cards: Vec<_> = all.iter().map(|(name, _)| name.clone()).collect();
    all.sort_by_key(|(name, net)| {
        let v4 = net.addr().is_ipv4();
        let leads = outward.contains(&(name.clone(), v4));
        let card = cards.iter().position(|one| one == name);
        (!leads, !v4, card, stable_address::rank(net, &flags, &named))
    });
    let addresses: Vec<IpAddr> = all.iter().map(|(_, net)| net.addr()).collect();
    let node_ip = choose_node_ip(config, &addresses).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let has_it = all.iter().find(|(_, net)| net.addr() == node_ip);
    let interface = has_it.map(|(name, _)| name.clone());
    let beside = all
        .iter()
        .filter(|(name, _)| Some(name) == interface.as_ref());
    let subnets: BTreeSet<IpNet> = beside.map(|(_, net)| net.trunc()).collect();
    let shared_in = |net: &IpNet| borrowed.is_some_and(|ip| net.contains(&ip));
    // Prefer the node's own interface, because the virtual IP may be in the subnets of several
    // interfaces.
    let mut others = all.iter().filter(|_| !subnets.iter().any(shared_in));
    let shared_interface = others.find(|(_, net)| shared_in(net));
    let shared_interface = shared_interface.map(|(name, _)| name.clone());
    HostFacts {
        node_ip,
        shared_interface,
        mtu: interface.as_deref().and_then(mtu),
        interface,
        addresses,
        subnets: subnets.into_iter().collect(),
        control_planes: Vec::new(),
        nameservers: nameservers(),
        seed_network: Network::default(),
        memory: memory(),
        kernel_arguments: cmdline::has_config_arguments(),
        swap: crate::storage::swap::is_on(),
        resolv_conf_stub: true,
    }
}

/// Returns the machine's total memory in kB.
pub fn memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    total?.trim().strip_suffix(" kB")?.parse().ok()
}
