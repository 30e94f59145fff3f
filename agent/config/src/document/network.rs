//! Network interfaces, routes and the firewall.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::types::{BondMode, HashPolicy, LacpRate, Transport};

/// Network settings.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Network")]
pub(crate) struct NetworkSection {
    /// The interfaces to configure. Defaults to the network of a NoCloud seed, or else to DHCP on every Ethernet interface.
    #[serde(default)]
    pub(crate) interfaces: Vec<InterfaceSection>,
    /// The NICs that the machine leaves to another program, such as a CNI plugin that attaches NICs. An entry does not apply to a NIC
    /// that `interfaces` selects. By default, every other Ethernet NIC uses DHCP.
    #[serde(default)]
    pub(crate) unmanaged_interfaces: Vec<MemberSection>,
    /// NIC offloads and ring sizes. If several entries set the same value of an interface, the last entry wins. Defaults to the drivers' settings.
    #[serde(default)]
    pub(crate) ethernet: Vec<EthernetSection>,
    /// DNS server addresses. Defaults to the servers from DHCP.
    #[serde(default)]
    pub(crate) nameservers: Vec<String>,
    /// DNS search domains, for example `example.com`. Search domains from DHCP are never used.
    #[serde(default)]
    pub(crate) search_domains: Vec<String>,
    /// Extra entries for `/etc/hosts`.
    #[serde(default)]
    pub(crate) hosts: Vec<HostSection>,
    /// NTP server names or addresses. Defaults to the servers from DHCP. There is no built-in fallback.
    #[serde(default)]
    pub(crate) time_servers: Vec<String>,
    /// The host firewall.
    #[serde(default)]
    pub(crate) firewall: FirewallSection,
}

/// A line of `/etc/hosts`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Host")]
pub(crate) struct HostSection {
    /// The IP address to which the names resolve.
    pub(crate) ip: String,
    /// The host names for this address.
    pub(crate) names: Vec<String>,
}

/// One network interface. Select it with exactly one of `name`, `hardwareAddress` and `driver`, and set `dhcp`, `addresses` or both. With
/// `bond`, `vlan`, `bridge` or `vrf`, the machine creates the interface with the name in `name`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Interface")]
pub(crate) struct InterfaceSection {
    /// The kernel's name of the interface, for example `eth0`; `*` and `?` match several.
    pub(crate) name: Option<String>,
    /// The MAC address, for example `52:54:00:12:34:56`.
    pub(crate) hardware_address: Option<String>,
    /// The kernel driver, for example `virtio_net`.
    pub(crate) driver: Option<String>,
    /// Bonds several NICs into this interface.
    pub(crate) bond: Option<BondSection>,
    /// Creates this interface as a VLAN on another interface.
    pub(crate) vlan: Option<VlanSection>,
    /// Creates this interface as a bridge between other interfaces.
    pub(crate) bridge: Option<BridgeSection>,
    /// Creates this interface as a VRF for other interfaces.
    pub(crate) vrf: Option<VrfSection>,
    /// The MAC address of a bond, VLAN or bridge. A VLAN defaults to the address of its `link`. A bond or bridge defaults to the
    /// `hardwareAddress` of its first member, or else to an address that is generated from the machine ID.
    pub(crate) mac_address: Option<String>,
    /// Whether addresses come from DHCP (IPv4 and IPv6).
    #[serde(default)]
    pub(crate) dhcp: bool,
    /// DHCP client options.
    #[serde(default)]
    pub(crate) dhcp_options: DhcpOptionsSection,
    /// Static addresses with prefix length, for example `10.0.2.15/24`.
    #[serde(default)]
    pub(crate) addresses: Vec<String>,
    /// Static routes.
    #[serde(default)]
    pub(crate) routes: Vec<RouteSection>,
    /// Policy routing rules.
    #[serde(default)]
    pub(crate) routing_rules: Vec<RoutingRuleSection>,
    /// The MTU in bytes: 576 to 65535, and at least 1280 with IPv6. Defaults to the driver's MTU.
    pub(crate) mtu: Option<u32>,
}

/// Offloads and ring sizes. Select the NICs, which may be members of a bond, with exactly one of `name`, `hardwareAddress` and `driver`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Ethernet")]
pub(crate) struct EthernetSection {
    /// The interface name. The wildcards `*` and `?` match only physical NICs.
    pub(crate) name: Option<String>,
    /// The NIC's permanent MAC address.
    pub(crate) hardware_address: Option<String>,
    /// The kernel driver, for example `e1000e`. Selects all physical NICs that use the driver.
    pub(crate) driver: Option<String>,
    /// Enables or disables offloads by their names in `ethtool -K`, for example `tso: false` or `tx-checksum-ip-generic: false`.
    #[serde(default)]
    pub(crate) offloads: BTreeMap<String, bool>,
    /// The sizes of the NIC's ring buffers. Many drivers take the link down briefly to resize a ring.
    #[serde(default)]
    pub(crate) rings: RingsSection,
}

/// The sizes of a NIC's ring buffers, as in `ethtool -G`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Rings")]
pub(crate) struct RingsSection {
    /// The number of descriptors in the receive ring. Defaults to the driver's size.
    pub(crate) rx: Option<u32>,
    /// The number of descriptors in the transmit ring. Defaults to the driver's size.
    pub(crate) tx: Option<u32>,
}

/// A static route.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Route")]
pub(crate) struct RouteSection {
    /// The destination in CIDR form. `default`, `0.0.0.0/0` or `::/0` is the default route.
    pub(crate) to: String,
    /// The gateway's address. It must be in the subnet of one of `addresses`, unless the interface uses DHCP. Without a gateway, the
    /// destination is directly on the link.
    pub(crate) via: Option<String>,
    /// The route's metric. The lowest metric wins. Defaults to the system's metric.
    pub(crate) metric: Option<u32>,
    /// Whether the gateway is directly on the link although it is outside the interface's subnets. This is common on rented servers with a
    /// single address.
    #[serde(default)]
    pub(crate) on_link: bool,
    /// The routing table, for use with `routingRules`. Defaults to the main table, or to the VRF's table.
    pub(crate) table: Option<u32>,
}

/// A policy routing rule. Matching packets are looked up in its table first.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "RoutingRule")]
pub(crate) struct RoutingRuleSection {
    /// The source range in CIDR form.
    pub(crate) from: Option<String>,
    /// The destination range in CIDR form.
    pub(crate) to: Option<String>,
    /// The routing table to use.
    pub(crate) table: u32,
    /// The rule's priority. The lowest value is evaluated first. By default the rule comes before the main table.
    pub(crate) priority: Option<u32>,
}

/// The host firewall. It always accepts the machine API, the ports that the machine's role needs, and replies. It accepts
/// the cluster's Nodes and pods on other ports too, unless a rule sets `allowCluster: false`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Firewall")]
pub(crate) struct FirewallSection {
    /// Whether to drop incoming traffic that is not allowed. With `false`, every listening port is reachable.
    pub(crate) enabled: bool,
    /// Extra ports to open, for example for pods on the host network.
    pub(crate) ingress: Vec<IngressSection>,
    /// Rejects pods' connections to TCP port 80 of the cloud's metadata service, even if `enabled` is `false`. Pods on the host network
    /// are not affected. Some CSI drivers need the metadata service.
    pub(crate) block_pod_metadata_access: bool,
}

impl Default for FirewallSection {
    fn default() -> Self {
        Self {
            enabled: true,
            ingress: Vec::new(),
            block_pod_metadata_access: false,
        }
    }
}

/// One firewall rule, which opens ports. Two rules must not allow the same traffic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Ingress")]
pub(crate) struct IngressSection {
    /// A unique name for the entry: a lower-case RFC 1123 label.
    pub(crate) name: String,
    /// The transport protocol.
    #[serde(default)]
    pub(crate) protocol: Transport,
    /// Ports and ranges of ports of this machine, for example `9100` and `5000-5010`.
    pub(crate) ports: Vec<String>,
    /// The source ranges that the rule admits, in CIDR form. Defaults to all sources.
    #[serde(default)]
    pub(crate) subnets: Vec<String>,
    /// Whether the cluster's Nodes and pods reach these ports even from outside `subnets`. Defaults to `true`, with a warning if the rule
    /// has `subnets`. `false` closes no port that the machine's role needs.
    pub(crate) allow_cluster: Option<bool>,
}

/// DHCP client options.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "DhcpOptions")]
pub(crate) struct DhcpOptionsSection {
    /// Whether to also use DHCPv6 and accept router advertisements.
    pub(crate) ipv6: bool,
    /// The metric of the routes from DHCP. The lowest metric wins. Defaults to 1024.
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

/// A bond of several NICs.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Bond")]
pub(crate) struct BondSection {
    /// The bonding mode. `802.3ad` is LACP, which must also be configured on the switch.
    pub(crate) mode: BondMode,
    /// The NICs in the bond. Do not also list them as interfaces of their own.
    pub(crate) interfaces: Vec<MemberSection>,
    /// The hash that selects a packet's NIC. Defaults to `layer2`.
    pub(crate) transmit_hash_policy: Option<HashPolicy>,
    /// How often the link partner should send LACP packets. Defaults to `slow`.
    pub(crate) lacp_rate: Option<LacpRate>,
}

/// A VLAN.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Vlan")]
pub(crate) struct VlanSection {
    /// The VLAN ID, 1 to 4094.
    pub(crate) id: u16,
    /// The parent interface: the `name` or `hardwareAddress` of another entry.
    pub(crate) link: String,
}

/// A bridge.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Bridge")]
pub(crate) struct BridgeSection {
    /// The bridge's ports: NICs, or other entries by their `name`.
    #[serde(default)]
    pub(crate) interfaces: Vec<MemberSection>,
}

/// A VRF, which is a separate routing domain.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Vrf")]
pub(crate) struct VrfSection {
    /// The VRF's routing table.
    pub(crate) table: u32,
    /// The interfaces in the VRF. Select each in the same way as its own entry does. They keep their addresses.
    pub(crate) interfaces: Vec<MemberSection>,
}

/// A NIC, selected by exactly one of these fields. A plain string sets `name`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Member", extend("x-text" = "name"))]
pub(crate) struct MemberSection {
    /// The interface name, with the wildcards `*` and `?`.
    pub(crate) name: Option<String>,
    /// The MAC address.
    pub(crate) hardware_address: Option<String>,
    /// The kernel driver. Selects all NICs that use it.
    pub(crate) driver: Option<String>,
}
