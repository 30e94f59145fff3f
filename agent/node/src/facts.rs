//! What the host says of itself: names and addresses.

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

/// The kernel's hostname; empty if it is not text.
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

/// Addresses of links that are up, loopback and link-local ones left out, and the one that control
/// planes hold by turns; the node's own among them, or the unspecified address while there is none.
pub fn look(config: &MachineConfig) -> HostFacts {
    let borrowed = config.virtual_ip().map(|wish| wish.address);
    let ours = |ip: IpAddr| config.virtual_ips().all(|one| one != ip);
    let all = interfaces().filter(|(_, net)| ours(net.addr()));
    let mut all: Vec<(String, IpNet)> = all.collect();
    // The node's address is that of the default route, unless the document says otherwise.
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
    // The node's own first: the address may be in subnets of several.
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

/// All of the machine's memory, in kB.
pub fn memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    total?.trim().strip_suffix(" kB")?.parse().ok()
}
