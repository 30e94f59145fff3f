use std::net::IpAddr;

use ipnet::IpNet;

use super::{Firewall, Made};

/// An address range such as `10.0.2.0/24`.
pub type Cidr = IpNet;

/// Whether an address is good on one link alone.
pub fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// How the machine reaches others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Network {
    /// The interfaces; none means DHCP on every Ethernet interface.
    pub interfaces: Vec<Interface>,
    /// The DNS servers; none means those DHCP names.
    pub nameservers: Vec<IpAddr>,
    /// The domains that short names are looked up in.
    pub search_domains: Vec<String>,
    /// Further lines of `/etc/hosts`: an address and its names.
    pub hosts: Vec<(IpAddr, Vec<String>)>,
    /// The time servers, names or addresses; none means those DHCP names.
    pub time_servers: Vec<String>,
    /// Who may reach what.
    pub firewall: Firewall,
}

impl Network {
    /// Adds the network of a NoCloud seed, unless these settings name an interface. DNS settings that are set here are kept.
    #[must_use]
    pub fn or_seed(&self, seed: &Self) -> Self {
        let mut merged = self.clone();
        if self.interfaces.is_empty() {
            merged.interfaces.clone_from(&seed.interfaces);
            if self.nameservers.is_empty() {
                merged.nameservers.clone_from(&seed.nameservers);
            }
            if self.search_domains.is_empty() {
                merged.search_domains.clone_from(&seed.search_domains);
            }
        }
        merged
    }

    /// The machine's addresses, where all of them are known beforehand.
    #[must_use]
    pub fn fixed_addresses(&self) -> Option<Vec<IpAddr>> {
        let all = self.interfaces.iter().flat_map(|i| &i.addresses);
        let all: Vec<_> = all.map(IpNet::addr).collect();
        let known = !all.is_empty() && self.interfaces.iter().all(|i| !i.dhcp);
        known.then_some(all)
    }
}

/// One network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// Which interface is meant. One that the machine makes has its name here.
    pub selector: InterfaceSelector,
    /// What it is made of, where it is no card.
    pub made: Option<Made>,
    /// Whether addresses come from DHCP.
    pub dhcp: bool,
    /// Whether DHCP is asked for IPv4. Only a seed's `network-config` can turn this off.
    pub dhcp_ipv4: bool,
    /// Whether DHCP is asked for IPv6 too.
    pub dhcp_ipv6: bool,
    /// The metric of DHCP's routes.
    pub dhcp_metric: Option<u32>,
    /// Static addresses with their prefix length, for example `10.0.2.15/24`.
    pub addresses: Vec<IpNet>,
    /// Static routes.
    pub routes: Vec<Route>,
    /// Policy routing.
    pub rules: Vec<RoutingRule>,
    /// The MTU in bytes; none leaves the driver's.
    pub mtu: Option<u32>,
}

/// Which interface is meant. Names move between kernels; a hardware address does not.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum InterfaceSelector {
    /// By the kernel's name, perhaps with `*` and `?`.
    Name(String),
    /// By hardware address, in lower case with colons.
    HardwareAddress(String),
    /// By kernel driver, for example `virtio_net`.
    Driver(String),
}

/// A static route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The destination; `0.0.0.0/0` or `::/0` is the default route.
    pub to: IpNet,
    /// The gateway; none means the destination is on the link.
    pub via: Option<IpAddr>,
    /// The metric; the lowest wins.
    pub metric: Option<u32>,
    /// Whether the gateway is on the link whatever the addresses say.
    pub on_link: bool,
    /// The routing table; none means the usual one.
    pub table: Option<u32>,
}

/// A rule of policy routing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingRule {
    /// Where packets are from.
    pub from: Option<IpNet>,
    /// Where they go.
    pub to: Option<IpNet>,
    /// The table that is asked.
    pub table: u32,
    /// The lowest is asked first.
    pub priority: Option<u32>,
}
