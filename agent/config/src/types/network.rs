//! Host network settings: interfaces, routes, DNS and time servers.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{EthernetSettings, FirewallSettings, VirtualLink};

/// An address range such as `10.0.2.0/24`.
pub type Cidr = IpNet;

/// Whether `ip` is an IPv4 or IPv6 link-local address.
pub fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// The host network settings of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkSettings {
    /// The configured interfaces. If empty, every Ethernet interface uses DHCP.
    pub interfaces: Vec<Interface>,
    /// The NICs that networkd does not configure, unless `interfaces` selects them.
    pub unmanaged_interfaces: Vec<InterfaceSelector>,
    /// The NIC offloads and ring sizes. A later entry overrides an earlier entry.
    pub ethernet: Vec<EthernetSettings>,
    /// The DNS servers. If empty, the servers from DHCP are used.
    pub nameservers: Vec<IpAddr>,
    /// Whether the DNS servers from DHCP are used beside `nameservers`. A machine config never sets this.
    pub keeps_dhcp_dns: bool,
    /// The DNS search domains.
    pub search_domains: Vec<String>,
    /// Extra entries for `/etc/hosts`, each an address with its hostnames.
    pub hosts: Vec<(IpAddr, Vec<String>)>,
    /// The NTP servers, as hostnames or addresses. If empty, the servers from DHCP are used.
    pub time_servers: Vec<String>,
    pub firewall: FirewallSettings,
}

impl NetworkSettings {
    /// Returns these settings, with the network of a NoCloud seed filled in if no interface is
    /// configured. Configured DNS settings take precedence over the seed's.
    #[must_use]
    pub fn with_cloud_init_fallback(&self, seed: &Self) -> Self {
        let mut merged = self.clone();
        if self.interfaces.is_empty() {
            merged.interfaces.clone_from(&seed.interfaces);
            if self.nameservers.is_empty() {
                merged.nameservers.clone_from(&seed.nameservers);
                merged.keeps_dhcp_dns = seed.keeps_dhcp_dns;
            }
            if self.search_domains.is_empty() {
                merged.search_domains.clone_from(&seed.search_domains);
            }
        }
        merged
    }

    /// Returns the machine's static addresses, or `None` if there are none or any interface uses
    /// DHCP.
    #[must_use]
    pub fn static_addresses_if_no_dhcp(&self) -> Option<Vec<IpAddr>> {
        let all = self.interfaces.iter().flat_map(|i| &i.addresses);
        let all: Vec<_> = all.map(IpNet::addr).collect();
        let known = !all.is_empty() && self.interfaces.iter().all(|i| !i.dhcp);
        known.then_some(all)
    }
}

/// The settings of one network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// Selects the interface. For a virtual interface, this is the name to create it with.
    pub selector: InterfaceSelector,
    /// The bond, VLAN, bridge or VRF to create. `None` for a physical NIC.
    pub virtual_link: Option<VirtualLink>,
    /// The MAC address of a virtual interface, in lower case.
    pub mac_address: Option<String>,
    /// Whether addresses come from DHCP.
    pub dhcp: bool,
    /// Whether DHCP is used for IPv4. Only a seed's `network-config` can turn this off.
    pub dhcp_ipv4: bool,
    /// Whether DHCP is also used for IPv6.
    pub dhcp_ipv6: bool,
    /// The metric of routes received from DHCP.
    pub dhcp_metric: Option<u32>,
    /// Static addresses with their prefix length, for example `10.0.2.15/24`.
    pub addresses: Vec<IpNet>,
    pub routes: Vec<Route>,
    /// The policy routing rules.
    pub rules: Vec<RoutingRule>,
    /// The MTU in bytes. `None` keeps the driver's default.
    pub mtu: Option<u32>,
}

/// Selects a network interface. Interface names can change between kernel versions, but MAC
/// addresses do not.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum InterfaceSelector {
    /// Matches the kernel's interface name. May contain the wildcards `*` and `?`.
    Name(String),
    /// Matches the MAC address, written in lower case with colons.
    HardwareAddress(String),
    /// Matches the kernel driver, for example `virtio_net`.
    Driver(String),
}

/// A static route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The destination; `0.0.0.0/0` or `::/0` is the default route.
    pub to: IpNet,
    /// The gateway. `None` means that the destination is directly reachable on the link.
    pub via: Option<IpAddr>,
    /// The route metric. The route with the lowest metric is preferred.
    pub metric: Option<u32>,
    /// Whether the gateway is treated as directly reachable even if it is outside the interface's
    /// subnets.
    pub on_link: bool,
    /// The routing table ID. `None` means the main table.
    pub table: Option<u32>,
}

/// A policy routing rule, as in `ip rule`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingRule {
    /// The source range that the rule matches.
    pub from: Option<IpNet>,
    /// The destination range that the rule matches.
    pub to: Option<IpNet>,
    /// The routing table to use for matching packets.
    pub table: u32,
    /// The rule's priority. Rules with lower numbers are evaluated first.
    pub priority: Option<u32>,
}
