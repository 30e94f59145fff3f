//! Warnings about time servers, default routes, bond and bridge MAC addresses, and firewalled
//! metrics ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::last_argument;
use crate::machine::MachineConfig;
use crate::types::{
    ComponentSettings, Interface, InterfaceSelector, NetworkSettings, Route, Transport,
    VirtualLink, is_link_local,
};

/// The default metric of routes from DHCP and router advertisements, and the kernel's default for
/// other IPv6 routes.
const DEFAULT_ROUTE_METRIC: u32 = 1024;

pub(super) fn network_warnings(config: &MachineConfig) -> impl Iterator<Item = String> {
    let all = [
        missing_time_servers(config),
        ambiguous_default_route(config),
        cluster_on_other_interface(config),
        firewalled_metrics_ports(config),
        subnets_without_allow_cluster(config),
        ineffective_restriction(config),
    ];
    all.into_iter()
        .flatten()
        .chain(generated_mac_addresses(config))
}

/// Warns about a rule with `allowCluster: false` whose ports stay open to everyone.
fn ineffective_restriction(config: &MachineConfig) -> Option<String> {
    let (firewall, role) = (&config.network().firewall, config.role());
    let has_default_node_ports = role.is_kubernetes_node()
        && last_argument(config.api_server(), "service-node-port-range").is_none();
    let mut rules = firewall
        .ingress
        .iter()
        .filter(|rule| rule.allow_cluster == Some(false));
    rules.find_map(|rule| {
        let is_tcp = rule.protocol == Transport::Tcp;
        let overlaps = |first, last| {
            rule.ports
                .iter()
                .any(|ports| *ports.start() <= last && first <= *ports.end())
        };
        let reasons = [
            (!firewall.enabled, "the firewall is disabled"),
            (
                is_tcp && overlaps(50_000, 50_000),
                "the machine API's port is always open",
            ),
            (
                is_tcp && role.is_control_plane() && overlaps(6443, 6443),
                "the API server's port is always open",
            ),
            (
                has_default_node_ports && overlaps(30_000, 32_767),
                "node ports are always open",
            ),
        ];
        let (_, why) = reasons.into_iter().find(|(applies, _)| *applies)?;
        Some(format!(
            "machine.network.firewall.ingress: the rule {} does not restrict all its ports to its \
             subnets, because {why}",
            rule.name
        ))
    })
}

/// Warns about ingress rules that look narrower than they are.
fn subnets_without_allow_cluster(config: &MachineConfig) -> Option<String> {
    let firewall = &config.network().firewall;
    let rules = firewall.ingress.iter();
    let rules = rules.filter(|rule| !rule.subnets.is_empty() && rule.allow_cluster.is_none());
    let names: Vec<_> = rules.map(|rule| rule.name.as_str()).collect();
    (firewall.enabled && config.role().is_kubernetes_node() && !names.is_empty()).then(|| {
        format!(
            "machine.network.firewall.ingress: all Nodes and pods reach the ports of {}, whatever \
             subnets lists: set allowCluster to false to keep them out, or to true",
            names.join(", ")
        )
    })
}

/// Warns if the machine has no time server. Time servers come only from DHCP or the config.
fn missing_time_servers(config: &MachineConfig) -> Option<String> {
    let network = config.network();
    let none = network.time_servers.is_empty() && network.static_addresses_if_no_dhcp().is_some();
    none.then(|| {
        "machine.network has static addresses but no timeServers: the machine's clock will not be \
         synchronized"
            .to_owned()
    })
}

/// Warns if several default routes have the same metric. The kernel then uses the route that was
/// added first.
fn ambiguous_default_route(config: &MachineConfig) -> Option<String> {
    let out = default_route_interfaces(config.network(), nodes_use_ipv4(config));
    (out.len() > 1 && !selects_node_address(config)).then(|| {
        let names: Vec<_> = out
            .iter()
            .map(|interface| selector_text(&interface.selector))
            .collect();
        format!(
            "machine.network has default routes with the same metric on {}: the node's address \
             depends on which interface is ready first at boot. Set dhcpOptions.routeMetric or \
             machine.nodeAddress.subnets to make it stable",
            names.join(" and ")
        )
    })
}

/// Warns if the cluster is reached through an interface other than the one with the default route,
/// which provides the node's address.
fn cluster_on_other_interface(config: &MachineConfig) -> Option<String> {
    let (network, ipv4) = (config.network(), nodes_use_ipv4(config));
    let vip = config.virtual_ip().map(|vip| vip.address);
    let endpoint = config.control_plane_endpoint().ip();
    let others = config.control_plane_addresses().iter().copied();
    let mut known = vip.into_iter().chain(endpoint).chain(others);
    let cluster =
        known.find(|ip| ip.is_ipv4() == ipv4 && !ip.is_loopback() && !is_link_local(*ip))?;
    let &[out] = default_route_interfaces(network, ipv4).as_slice() else {
        return None;
    };
    let cluster_interface = interface_for_destination(network, cluster)?;
    (cluster_interface.selector != out.selector && !selects_node_address(config)).then(|| {
        format!(
            "machine.network has its default route on {}, whose address becomes the node's \
             address, but reaches the cluster ({cluster}) through {}: set \
             machine.nodeAddress.subnets to choose the node's network",
            selector_text(&out.selector),
            selector_text(&cluster_interface.selector)
        )
    })
}

/// Warns about each bond or bridge whose generated MAC address appears on the network.
fn generated_mac_addresses(config: &MachineConfig) -> Vec<String> {
    let all = &config.network().interfaces;
    let mut by_source = BTreeMap::new();
    for interface in all
        .iter()
        .filter(|one| one.dhcp || !one.addresses.is_empty())
    {
        if let Some(source) = source_of_generated_mac(interface, all) {
            let entry = by_source.entry(selector_text(&source.selector));
            entry.or_insert((source, false)).1 |= interface.dhcp;
        }
    }
    let warning = |(name, (source, uses_dhcp)): (&str, (&Interface, bool))| {
        let effect = if uses_dhcp {
            "that the DHCP server does not know"
        } else {
            "that is the same on all machines whose firmware reports the same UUID"
        };
        let members = source
            .virtual_link
            .iter()
            .flat_map(VirtualLink::member_interfaces);
        let is_nic = |member: &&InterfaceSelector| !all.iter().any(|one| one.selector == **member);
        let select = members
            .take(1)
            .find(is_nic)
            .map_or_else(String::new, |nic| {
                let nic = selector_text(nic);
                format!(
                    "select {nic} by hardwareAddress so that {name} uses that NIC's MAC \
                 address, or "
                )
            });
        format!(
            "interface {name} in machine.network gets a generated MAC address {effect}: {select}set \
             macAddress on {name}"
        )
    };
    by_source.into_iter().map(warning).collect()
}

/// Returns the bond or bridge whose generated MAC address `interface` uses. networkd generates an
/// address from the machine ID unless it is given one, and a VLAN has the address of its parent.
fn source_of_generated_mac<'a>(
    interface: &'a Interface,
    all: &'a [Interface],
) -> Option<&'a Interface> {
    let parent = |child: &&Interface| match &child.virtual_link {
        Some(VirtualLink::Vlan { link, .. }) if child.mac_address.is_none() => {
            all.iter().find(|one| one.selector == *link)
        }
        _ => None,
    };
    let source = std::iter::successors(Some(interface), parent)
        .take(all.len())
        .last()?;
    let link = source.virtual_link.as_ref()?;
    let has_address = source.mac_address.is_some()
        || matches!(
            link.member_interfaces().first(),
            Some(InterfaceSelector::HardwareAddress(_))
        );
    (!has_address && matches!(link, VirtualLink::Bond(_) | VirtualLink::Bridge(_)))
        .then_some(source)
}

/// Whether the config selects the node's address, with `nodeIP` or `nodeAddress.subnets`.
fn selects_node_address(config: &MachineConfig) -> bool {
    config.kubelet().node_ip.is_some() || !config.node_ip_subnets().is_empty()
}

/// Whether node addresses are IPv4. They use the IP family of the first pod subnet.
fn nodes_use_ipv4(config: &MachineConfig) -> bool {
    let pods = config.pod_subnets().first();
    pods.is_none_or(|net| net.addr().is_ipv4())
}

/// Returns the interfaces whose default route has the lowest metric. There are several if the
/// metrics are equal.
fn default_route_interfaces(network: &NetworkSettings, ipv4: bool) -> Vec<&Interface> {
    let all = network.interfaces.iter();
    let candidates = all.filter(|interface| !is_in_vrf(interface, network));
    let candidates = candidates
        .filter_map(|interface| Some((default_route_metric(interface, ipv4)?, interface)));
    let candidates: Vec<_> = candidates.collect();
    let best = candidates.iter().map(|(metric, _)| *metric).min();
    let best = candidates
        .iter()
        .filter(|(metric, _)| Some(*metric) == best);
    best.map(|(_, interface)| *interface).collect()
}

/// Whether the interface is a member of a VRF.
fn is_in_vrf(interface: &Interface, network: &NetworkSettings) -> bool {
    let mut virtual_link = network
        .interfaces
        .iter()
        .filter_map(|one| one.virtual_link.as_ref());
    virtual_link.any(|virtual_link| {
        matches!(virtual_link, VirtualLink::Vrf { .. })
            && virtual_link
                .member_interfaces()
                .contains(&interface.selector)
    })
}

/// Returns the metric of the interface's default route, or `None` if it has no default route.
fn default_route_metric(interface: &Interface, ipv4: bool) -> Option<u32> {
    let uses_dhcp = interface.dhcp && (ipv4 || interface.dhcp_ipv6);
    let configured = uses_dhcp.then(|| interface.dhcp_metric.unwrap_or(DEFAULT_ROUTE_METRIC));
    let default = if ipv4 { 0 } else { DEFAULT_ROUTE_METRIC };
    let own = main_routes(interface)
        .filter(|route| route.to.prefix_len() == 0 && route.to.addr().is_ipv4() == ipv4)
        .map(|route| route.metric.unwrap_or(default));
    own.chain(configured).min()
}

fn main_routes(interface: &Interface) -> impl Iterator<Item = &Route> {
    interface
        .routes
        .iter()
        .filter(|route| route.table.is_none())
}

/// Returns the interface with the most specific route to `ip`. Default routes are ignored.
fn interface_for_destination(network: &NetworkSettings, ip: IpAddr) -> Option<&Interface> {
    let all = network.interfaces.iter();
    let near = all
        .filter(|interface| !is_in_vrf(interface, network))
        .flat_map(|interface| {
            let routes = main_routes(interface).map(|route| route.to);
            let nets = interface.addresses.iter().map(IpNet::trunc).chain(routes);
            nets.map(move |net| (interface, net))
        });
    let near = near.filter(|(_, net)| net.prefix_len() > 0 && net.contains(&ip));
    let nearest = near.max_by_key(|(_, net)| net.prefix_len());
    nearest.map(|(interface, _)| interface)
}

fn selector_text(selector: &InterfaceSelector) -> &str {
    match selector {
        InterfaceSelector::Name(text)
        | InterfaceSelector::HardwareAddress(text)
        | InterfaceSelector::Driver(text) => text,
    }
}

/// Warns about metrics ports that listen on a non-loopback address, but that the firewall opens
/// only to pods and nodes.
fn firewalled_metrics_ports(config: &MachineConfig) -> Option<String> {
    let firewall = &config.network().firewall;
    let is_allowed = |port: &u16| {
        let mut entries = firewall.ingress.iter();
        entries.any(|entry| {
            entry.protocol == Transport::Tcp && entry.ports.iter().any(|ports| ports.contains(port))
        })
    };
    let control_plane = config.role().is_control_plane();
    let listen_port = |component: &ComponentSettings, default: u16| {
        let ip: IpAddr = last_argument(component, "bind-address")?.parse().ok()?;
        let port = last_argument(component, "secure-port").and_then(|port| port.parse().ok());
        (control_plane && !ip.is_loopback()).then(|| port.unwrap_or(default))
    };
    let ports = [
        listen_port(config.controller_manager(), 10257),
        listen_port(config.scheduler(), 10259),
        proxy_metrics_port(config),
        etcd_metrics_port(config),
    ];
    let blocked = ports.into_iter().flatten().filter(|port| !is_allowed(port));
    let blocked: Vec<_> = blocked.map(|port| port.to_string()).collect();
    (firewall.enabled && !blocked.is_empty()).then(|| {
        format!(
            "the firewall allows only pods and nodes to reach the metrics ports {}: add a rule to \
             machine.network.firewall.ingress to allow other clients",
            blocked.join(", ")
        )
    })
}

fn proxy_metrics_port(config: &MachineConfig) -> Option<u16> {
    let proxy = config.kube_proxy();
    let configured = proxy.extra_config.get("metricsBindAddress")?.as_str()?;
    let address = configured.parse::<SocketAddr>().ok();
    let address = address.or_else(|| Some(SocketAddr::new(configured.parse().ok()?, 10249)))?;
    let runs = proxy.enabled && config.role().is_kubernetes_node();
    (runs && !address.ip().is_loopback()).then(|| address.port())
}

fn etcd_metrics_port(config: &MachineConfig) -> Option<u16> {
    let configured = last_argument(config.etcd(), "listen-metrics-urls")?;
    let addresses = configured
        .split(',')
        .filter_map(|url| url.split_once("://"));
    let mut addresses = addresses.filter_map(|(_, rest)| rest.trim().parse::<SocketAddr>().ok());
    let open = addresses.find(|address| !address.ip().is_loopback())?;
    config.has_etcd_member().then(|| open.port())
}

#[cfg(test)]
mod tests {
    fn warning_text(role: &str, network: &str, cluster: &str) -> String {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine:\n  role: {role}\n  hostname: n1\n  network: {{timeServers: [10.0.0.1]{network}}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.37.3\n  {cluster}\n"
        );
        super::super::warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
            .join("\n")
    }

    #[test]
    fn warns_if_the_default_route_and_the_cluster_use_different_interfaces() {
        // A management NIC uses DHCP, and the default route is on another NIC.
        let two = |first: &str, more: &str| {
            format!(
                ", interfaces: [{{name: ens18, dhcp: true, routes: [{{to: 10.0.0.0/8, via: 10.1.1.1}}]{first}}}, \
                 {{name: ens20, addresses: [203.0.113.18/29], routes: [{{to: default, via: 203.0.113.17{more}}}]}}]"
            )
        };
        let endpoint = |at: &str| format!("controlPlaneEndpoint: {at}:6443");
        let output = warning_text("worker", &two("", ", metric: 1"), &endpoint("10.1.1.10"));
        assert!(
            output.contains("has its default route on ens20")
                && output.contains("reaches the cluster (10.1.1.10) through ens18"),
            "{output}"
        );
        for (network, at) in [
            (two("", ", metric: 2048"), "10.1.1.10"),
            (
                two(", dhcpOptions: {routeMetric: 1}", ", metric: 2"),
                "10.1.1.10",
            ),
            (two("", ""), "203.0.113.20"),
            (two("", ""), "198.51.100.9"),
            (two("", ""), "api.example"),
        ] {
            assert_eq!(
                warning_text("worker", &network, &endpoint(at)),
                "",
                "{at}: {network}"
            );
        }
    }

    #[test]
    fn warns_if_the_virtual_ip_is_on_a_vlan_but_the_default_route_is_not() {
        let network = ", nameservers: [10.0.0.1], interfaces: [\
            {name: eno1, addresses: [203.0.113.47/26], routes: [{to: default, via: 203.0.113.1}]}, \
            {name: eno1.4000, vlan: {id: 4000, link: eno1}, mtu: 1400, addresses: [192.168.100.2/24]}]";
        let cluster = "controlPlaneEndpoint: 192.168.100.10\n  virtualIP: 192.168.100.10";
        let output = warning_text("controlplane", network, cluster);
        assert!(
            output.contains("reaches the cluster (192.168.100.10) through eno1.4000"),
            "{output}"
        );
    }

    #[test]
    fn warns_about_two_default_routes_with_the_same_metric() {
        let network = |options: &str| {
            format!(
                ", interfaces: [{{name: eno1, dhcp: true}}, {{name: eno2, dhcp: true{options}}}]"
            )
        };
        let output = warning_text("worker", &network(""), "controlPlaneEndpoint: api.example");
        assert!(
            output.contains("the same metric on eno1 and eno2"),
            "{output}"
        );
        let decided = network(", dhcpOptions: {routeMetric: 2048}");
        assert_eq!(
            warning_text("worker", &decided, "controlPlaneEndpoint: api.example"),
            ""
        );
    }

    #[test]
    fn warns_if_a_bridge_uses_dhcp_with_a_generated_mac_address() {
        let bridge_warnings = |nic: &str| {
            let network = format!(
                ", interfaces: [{{name: br0, bridge: {{interfaces: [{nic}]}}, dhcp: true}}]"
            );
            warning_text("worker", &network, "controlPlaneEndpoint: api.example")
        };
        assert!(
            bridge_warnings("eth0")
                .contains("select eth0 by hardwareAddress so that br0 uses that NIC's MAC address")
        );
        assert_eq!(
            bridge_warnings("{hardwareAddress: '6c:4b:90:00:00:01'}"),
            ""
        );
    }

    #[test]
    fn generated_mac_address_is_reported_below_vlans_and_bridges_until_it_is_set() {
        let (named, known) = ("[ens1, ens2]", "[{hardwareAddress: '52:54:00:00:00:01'}]");
        let vlan = ", {name: v10, dhcp: true, vlan: {id: 10, link: bond0}}";
        let bridge = ", {name: br0, dhcp: true, bridge: {interfaces: [bond0]} BRIDGE}";
        let fixed = ", addresses: [10.0.0.5/24]";
        for (nics, own, above, source, effect) in [
            (named, "", vlan, "bond0", "the DHCP server does not know"),
            (
                known,
                "",
                bridge,
                "br0",
                "the DHCP server does not know: set macAddress",
            ),
            (named, fixed, "", "bond0", "the same UUID: select ens1"),
        ] {
            let warnings = |address: &str| {
                let on_bond = if source == "bond0" { address } else { "" };
                let above = above.replace(" BRIDGE", address);
                let network = format!(
                    ", interfaces: [{{name: bond0, bond: {{mode: 802.3ad, interfaces: {nics}}}{own}{on_bond}}}{above}]"
                );
                let all = warning_text("worker", &network, "controlPlaneEndpoint: api.example");
                let lines = all.lines().filter(|line| line.contains("MAC address"));
                lines.collect::<String>()
            };
            let text = warnings("");
            assert!(
                text.starts_with(&format!("interface {source} ")) && text.contains(effect),
                "{text}"
            );
            assert_eq!(warnings(", macAddress: '52:54:00:00:00:01'"), "");
        }
    }

    #[test]
    fn warns_if_the_firewall_blocks_exposed_metrics_ports() {
        let cluster = "controlPlaneEndpoint: api.example\n  \
            controllerManager: {extraArgs: {bind-address: 0.0.0.0}}\n  \
            scheduler: {extraArgs: {bind-address: 0.0.0.0}}\n  \
            proxy: {extraConfig: {metricsBindAddress: '0.0.0.0:10249'}}\n  \
            etcd: {extraArgs: {listen-metrics-urls: 'http://0.0.0.0:2381'}}";
        let with_open_ports = |role: &str, ports: &str| {
            let entry = format!(", firewall: {{ingress: [{{name: metrics, ports: [{ports}]}}]}}");
            warning_text(role, &entry, cluster)
        };
        let all = warning_text("controlplane", "", cluster);
        assert!(
            all.contains("metrics ports 10257, 10259, 10249, 2381:"),
            "{all}"
        );
        assert!(
            with_open_ports("controlplane", "10257-10259, 2381").contains("metrics ports 10249:")
        );
        assert_eq!(
            with_open_ports("controlplane", "10249, 10257-10259, 2381"),
            ""
        );
        assert!(with_open_ports("worker", "'80'").contains("metrics ports 10249:"));
        assert_eq!(
            warning_text("controlplane", ", firewall: {enabled: false}", cluster),
            ""
        );
        let own = cluster.replace("0.0.0.0", "127.0.0.1");
        assert_eq!(warning_text("controlplane", "", &own), "");
    }
}
