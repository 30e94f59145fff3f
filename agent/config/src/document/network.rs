//! How a machine reaches others.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::types::{BondMode, HashPolicy, LacpRate, Transport};

/// How the machine reaches others.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Network")]
pub(crate) struct NetworkSection {
    /// The interfaces to configure. Without any: DHCP on every Ethernet interface.
    #[serde(default)]
    pub(crate) interfaces: Vec<InterfaceSection>,
    /// Addresses of DNS servers. Without any: those that DHCP names.
    #[serde(default)]
    pub(crate) nameservers: Vec<String>,
    /// Domains that short names are looked up in, for example `example.com`. DHCP's are never taken over.
    #[serde(default)]
    pub(crate) search_domains: Vec<String>,
    /// Further lines of `/etc/hosts`.
    #[serde(default)]
    pub(crate) hosts: Vec<HostSection>,
    /// Names or addresses of NTP servers. Without any: those that DHCP names, and else none.
    #[serde(default)]
    pub(crate) time_servers: Vec<String>,
    /// Which sources may reach which ports of this machine.
    #[serde(default)]
    pub(crate) firewall: FirewallSection,
}

/// A line of `/etc/hosts`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Host")]
pub(crate) struct HostSection {
    /// The address.
    pub(crate) ip: String,
    /// Its names.
    pub(crate) names: Vec<String>,
}

/// One network interface, chosen by exactly one of `name`, `hardwareAddress` and `driver`, with
/// `dhcp`, `addresses` or both. With `bond`, `vlan`, `bridge` or `vrf` the machine makes it, and `name`
/// is its name.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Interface")]
pub(crate) struct InterfaceSection {
    /// The kernel's name of the interface, for example `eth0`; `*` and `?` match several.
    pub(crate) name: Option<String>,
    /// The hardware address, for example `52:54:00:12:34:56`.
    pub(crate) hardware_address: Option<String>,
    /// The kernel driver, for example `virtio_net`.
    pub(crate) driver: Option<String>,
    /// Makes it of several cards.
    pub(crate) bond: Option<BondSection>,
    /// Makes it a VLAN of another interface.
    pub(crate) vlan: Option<VlanSection>,
    /// Makes it a bridge of other interfaces.
    pub(crate) bridge: Option<BridgeSection>,
    /// Makes it a routing domain of its own (VRF) for other interfaces.
    pub(crate) vrf: Option<VrfSection>,
    /// Whether addresses come from DHCP (IPv4 and IPv6).
    #[serde(default)]
    pub(crate) dhcp: bool,
    /// How DHCP is asked.
    #[serde(default)]
    pub(crate) dhcp_options: DhcpOptionsSection,
    /// Static addresses with prefix length, for example `10.0.2.15/24`.
    #[serde(default)]
    pub(crate) addresses: Vec<String>,
    /// Static routes.
    #[serde(default)]
    pub(crate) routes: Vec<RouteSection>,
    /// Which routing table is asked for which packets.
    #[serde(default)]
    pub(crate) routing_rules: Vec<RoutingRuleSection>,
    /// The MTU in bytes, 576 to 65535, and at least 1280 where IPv6 is used. Without it: the
    /// driver's.
    pub(crate) mtu: Option<u32>,
}

/// A static route.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Route")]
pub(crate) struct RouteSection {
    /// The destination in CIDR form. `default`, `0.0.0.0/0` or `::/0` is the default route.
    pub(crate) to: String,
    /// The gateway's address, reachable through one of `addresses` unless DHCP gives them. Without
    /// it the destination is on the link itself.
    pub(crate) via: Option<String>,
    /// The metric; the lowest wins. Without it: the system's.
    pub(crate) metric: Option<u32>,
    /// Whether the gateway is on the link although no address here is in its network, as with rented
    /// machines that have a single address.
    #[serde(default)]
    pub(crate) on_link: bool,
    /// The routing table, for `routingRules`. Without it: the main one, or that of the VRF.
    pub(crate) table: Option<u32>,
}

/// A rule of policy routing: packets that fit ask this table first.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "RoutingRule")]
pub(crate) struct RoutingRuleSection {
    /// Where packets are from, in CIDR form.
    pub(crate) from: Option<String>,
    /// Where they go, in CIDR form.
    pub(crate) to: Option<String>,
    /// The routing table that is asked.
    pub(crate) table: u32,
    /// The rule's place; the lowest is asked first. Without it: before the main table.
    pub(crate) priority: Option<u32>,
}

/// Which sources may reach which ports of this machine. Always admitted are the machine API, what the machine's role
/// needs, what its pods send, and answers; nothing here takes any of it away.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Firewall")]
pub(crate) struct FirewallSection {
    /// Whether the machine refuses what is not admitted. With `false` everybody reaches whatever
    /// listens.
    pub(crate) enabled: bool,
    /// What is admitted beyond that, for example to pods that use the machine's own network.
    pub(crate) ingress: Vec<IngressSection>,
}

impl Default for FirewallSection {
    fn default() -> Self {
        Self {
            enabled: true,
            ingress: Vec::new(),
        }
    }
}

/// Ports that are admitted. No two entries may admit the same.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Ingress")]
pub(crate) struct IngressSection {
    /// What it is for: a lower-case RFC 1123 label that no other entry has.
    pub(crate) name: String,
    /// The transport protocol.
    #[serde(default)]
    pub(crate) protocol: Transport,
    /// Ports and ranges of ports of this machine, for example `9100` and `5000-5010`.
    pub(crate) ports: Vec<String>,
    /// Where from, in CIDR form. Without any: from everywhere.
    #[serde(default)]
    pub(crate) subnets: Vec<String>,
}

/// How DHCP is asked.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "DhcpOptions")]
pub(crate) struct DhcpOptionsSection {
    /// Whether it is asked for IPv6 too, and router advertisements count.
    pub(crate) ipv6: bool,
    /// The metric of its routes; the lowest wins. Without it: the system's, 1024.
    pub(crate) route_metric: Option<u32>,
}

impl Default for DhcpOptionsSection {
    fn default() -> Self {
        Self {
            ipv6: true,
            route_metric: None,
        }
    }
}

/// Several cards as one.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Bond")]
pub(crate) struct BondSection {
    /// How they share the work. `802.3ad` is LACP, which the switch has to know.
    pub(crate) mode: BondMode,
    /// The cards. They have no entry of their own.
    pub(crate) interfaces: Vec<MemberSection>,
    /// What decides which card a packet takes. Without it: the kernel's, `layer2`.
    pub(crate) transmit_hash_policy: Option<HashPolicy>,
    /// How often LACP's partner is asked to speak. Without it: the kernel's, `slow`.
    pub(crate) lacp_rate: Option<LacpRate>,
}

/// A VLAN.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Vlan")]
pub(crate) struct VlanSection {
    /// Its number, 1 to 4094.
    pub(crate) id: u16,
    /// The interface that carries it: the `name` or `hardwareAddress` of another entry.
    pub(crate) link: String,
}

/// A bridge.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Bridge")]
pub(crate) struct BridgeSection {
    /// What it connects: cards, or other entries by their `name`.
    #[serde(default)]
    pub(crate) interfaces: Vec<MemberSection>,
}

/// A routing domain of its own.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Vrf")]
pub(crate) struct VrfSection {
    /// Its routing table.
    pub(crate) table: u32,
    /// What belongs to it: other entries, chosen as these are. They keep their addresses.
    pub(crate) interfaces: Vec<MemberSection>,
}

/// A card, chosen by exactly one of these. A text in its place is the `name`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Member", extend("x-text" = "name"))]
pub(crate) struct MemberSection {
    /// The kernel's name; `*` and `?` match several.
    pub(crate) name: Option<String>,
    /// The hardware address.
    pub(crate) hardware_address: Option<String>,
    /// The kernel driver: all of its cards.
    pub(crate) driver: Option<String>,
}
