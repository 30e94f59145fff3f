//! Warnings about time servers, default routes, bond and bridge MAC addresses, and firewalled
//! metrics ports.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::last_argument;
use crate::machine::MachineConfig;
use crate::types::{
    Component, Interface, InterfaceSelector, Made, Network, Route, Transport, is_link_local,
};

/// The default metric of routes from DHCP and router advertisements, and the kernel's default for
/// other IPv6 routes.
const USUAL_METRIC: u32 = 1024;

pub(super) fn warnings(config: &MachineConfig) -> impl Iterator<Item = String> {
    let all = [
        untimed(config),
        undecided(config),
        elsewhere(config),
        unknown(config),
        kept_out(config),
    ];
    all.into_iter().flatten()
}

/// Warns if the machine has no time server. Time servers come only from DHCP or the config.
fn untimed(config: &MachineConfig) -> Option<String> {
    let network = config.network();
    let none = network.time_servers.is_empty() && network.fixed_addresses().is_some();
    none.then(|| {
        "machine.network has static addresses but no timeServers: the machine's clock will not be synchronized"
            .to_owned()
    })
}

/// Warns if several default routes have the same metric. The kernel then uses the route that was
/// added first.
fn undecided(config: &MachineConfig) -> Option<String> {
    let out = outward(config.network(), ipv4_nodes(config));
    (out.len() > 1 && !chosen(config)).then(|| {
        let names: Vec<_> = out.iter().map(|one| name(&one.selector)).collect();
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
fn elsewhere(config: &MachineConfig) -> Option<String> {
    let (network, ipv4) = (config.network(), ipv4_nodes(config));
    let shared = config.virtual_ip().map(|shared| shared.address);
    let endpoint = config.control_plane_endpoint().ip();
    let others = config.control_planes().iter().copied();
    let mut known = shared.into_iter().chain(endpoint).chain(others);
    let cluster =
        known.find(|ip| ip.is_ipv4() == ipv4 && !ip.is_loopback() && !is_link_local(*ip))?;
    let &[out] = outward(network, ipv4).as_slice() else {
        return None;
    };
    let toward = toward(network, cluster)?;
    (toward.selector != out.selector && !chosen(config)).then(|| {
        format!(
            "machine.network has its default route on {}, whose address becomes the node's \
             address, but reaches the cluster ({cluster}) through {}: set \
             machine.nodeAddress.subnets to choose the node's network",
            name(&out.selector),
            name(&toward.selector)
        )
    })
}

/// Warns if a bond or bridge uses DHCP with a generated MAC address. networkd generates one unless
/// it is given a NIC's MAC address.
fn unknown(config: &MachineConfig) -> Option<String> {
    let all = &config.network().interfaces;
    let is_card = |member: &&InterfaceSelector| !all.iter().any(|one| one.selector == **member);
    let (own, card) = all.iter().filter(|one| one.dhcp).find_map(|one| {
        let made = one.made.as_ref()?;
        let first = made.members().first().filter(is_card)?;
        let known = matches!(first, InterfaceSelector::HardwareAddress(_));
        (!known && !matches!(made, Made::Vrf { .. })).then_some((&one.selector, first))
    })?;
    let (own, card) = (name(own), name(card));
    Some(format!(
        "interface {own} in machine.network gets a generated MAC address that the DHCP server \
         does not know: select {card} by hardwareAddress so that {own} uses that NIC's MAC \
         address"
    ))
}

/// Whether the config selects the node's address, with `nodeIP` or `nodeAddress.subnets`.
fn chosen(config: &MachineConfig) -> bool {
    config.kubelet().node_ip.is_some() || !config.node_ip_subnets().is_empty()
}

/// Whether node addresses are IPv4. They use the IP family of the first pod subnet.
fn ipv4_nodes(config: &MachineConfig) -> bool {
    let pods = config.pod_subnets().first();
    pods.is_none_or(|net| net.addr().is_ipv4())
}

/// Returns the interfaces whose default route has the lowest metric. There are several if the
/// metrics are equal.
fn outward(network: &Network, ipv4: bool) -> Vec<&Interface> {
    let all = network.interfaces.iter();
    let ways = all.filter(|one| !is_apart(one, network));
    let ways = ways.filter_map(|one| Some((metric(one, ipv4)?, one)));
    let ways: Vec<_> = ways.collect();
    let best = ways.iter().map(|(metric, _)| *metric).min();
    let best = ways.iter().filter(|(metric, _)| Some(*metric) == best);
    best.map(|(_, one)| *one).collect()
}

/// Whether the interface is a member of a VRF.
fn is_apart(interface: &Interface, network: &Network) -> bool {
    let mut made = network
        .interfaces
        .iter()
        .filter_map(|one| one.made.as_ref());
    made.any(|made| {
        matches!(made, Made::Vrf { .. }) && made.members().contains(&interface.selector)
    })
}

/// Returns the metric of the interface's default route, or `None` if it has no default route.
fn metric(interface: &Interface, ipv4: bool) -> Option<u32> {
    let asks = interface.dhcp && (ipv4 || interface.dhcp_ipv6);
    let told = asks.then(|| interface.dhcp_metric.unwrap_or(USUAL_METRIC));
    let usual = if ipv4 { 0 } else { USUAL_METRIC };
    let own = main_routes(interface)
        .filter(|route| route.to.prefix_len() == 0 && route.to.addr().is_ipv4() == ipv4)
        .map(|route| route.metric.unwrap_or(usual));
    own.chain(told).min()
}

fn main_routes(interface: &Interface) -> impl Iterator<Item = &Route> {
    interface
        .routes
        .iter()
        .filter(|route| route.table.is_none())
}

/// Returns the interface with the most specific route to `ip`. Default routes are ignored.
fn toward(network: &Network, ip: IpAddr) -> Option<&Interface> {
    let all = network.interfaces.iter();
    let near = all.filter(|one| !is_apart(one, network)).flat_map(|one| {
        let routes = main_routes(one).map(|route| route.to);
        let nets = one.addresses.iter().map(IpNet::trunc).chain(routes);
        nets.map(move |net| (one, net))
    });
    let near = near.filter(|(_, net)| net.prefix_len() > 0 && net.contains(&ip));
    let nearest = near.max_by_key(|(_, net)| net.prefix_len());
    nearest.map(|(one, _)| one)
}

fn name(selector: &InterfaceSelector) -> &str {
    match selector {
        InterfaceSelector::Name(text)
        | InterfaceSelector::HardwareAddress(text)
        | InterfaceSelector::Driver(text) => text,
    }
}

/// Warns about metrics ports that listen on a non-loopback address, but that the firewall opens
/// only to pods.
fn kept_out(config: &MachineConfig) -> Option<String> {
    let firewall = &config.network().firewall;
    let admitted = |port: &u16| {
        let mut entries = firewall.ingress.iter();
        entries.any(|entry| {
            entry.protocol == Transport::Tcp && entry.ports.iter().any(|ports| ports.contains(port))
        })
    };
    let control_plane = config.role().is_control_plane();
    let bound = |component: &Component, usual: u16| {
        let ip: IpAddr = last_argument(component, "bind-address")?.parse().ok()?;
        let port = last_argument(component, "secure-port").and_then(|port| port.parse().ok());
        (control_plane && !ip.is_loopback()).then(|| port.unwrap_or(usual))
    };
    let ports = [
        bound(config.controller_manager(), 10257),
        bound(config.scheduler(), 10259),
        proxy_metrics(config),
        etcd_metrics(config),
    ];
    let kept = ports.into_iter().flatten().filter(|port| !admitted(port));
    let kept: Vec<_> = kept.map(|port| port.to_string()).collect();
    (firewall.enabled && !kept.is_empty()).then(|| {
        format!(
            "the firewall allows only pods to reach the metrics ports {}: add a rule to machine.network.firewall.ingress to allow other clients",
            kept.join(", ")
        )
    })
}

fn proxy_metrics(config: &MachineConfig) -> Option<u16> {
    let proxy = config.proxy();
    let told = proxy.extra_config.get("metricsBindAddress")?.as_str()?;
    let address = told.parse::<SocketAddr>().ok();
    let address = address.or_else(|| Some(SocketAddr::new(told.parse().ok()?, 10249)))?;
    let runs = proxy.enabled && config.role().has_node();
    (runs && !address.ip().is_loopback()).then(|| address.port())
}

fn etcd_metrics(config: &MachineConfig) -> Option<u16> {
    let told = last_argument(config.etcd(), "listen-metrics-urls")?;
    let addresses = told.split(',').filter_map(|url| url.split_once("://"));
    let mut addresses = addresses.filter_map(|(_, rest)| rest.trim().parse::<SocketAddr>().ok());
    let open = addresses.find(|address| !address.ip().is_loopback())?;
    config.has_etcd_member().then(|| open.port())
}

#[cfg(test)]
mod tests {
    fn warned(role: &str, network: &str, cluster: &str) -> String {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine:\n  role: {role}\n  hostname: n1\n  network: {{timeServers: [10.0.0.1]{network}}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.37.3\n  {cluster}\n"
        );
        super::super::warnings(&crate::read(text.as_bytes()).unwrap().config).join("\n")
    }

    #[test]
    fn a_node_whose_address_is_not_the_clusters_is_one_to_warn_of() {
        // A management NIC uses DHCP, and the default route is on another NIC.
        let two = |first: &str, more: &str| {
            format!(
                ", interfaces: [{{name: ens18, dhcp: true, routes: [{{to: 10.0.0.0/8, via: 10.1.1.1}}]{first}}}, \
                 {{name: ens20, addresses: [203.0.113.18/29], routes: [{{to: default, via: 203.0.113.17{more}}}]}}]"
            )
        };
        let endpoint = |at: &str| format!("controlPlaneEndpoint: {at}:6443");
        let said = warned("worker", &two("", ", metric: 1"), &endpoint("10.1.1.10"));
        assert!(
            said.contains("has its default route on ens20")
                && said.contains("reaches the cluster (10.1.1.10) through ens18"),
            "{said}"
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
                warned("worker", &network, &endpoint(at)),
                "",
                "{at}: {network}"
            );
        }
    }

    #[test]
    fn a_virtual_ip_on_a_vlan_wants_the_nodes_addresses_there() {
        let network = ", nameservers: [10.0.0.1], interfaces: [\
            {name: eno1, addresses: [203.0.113.47/26], routes: [{to: default, via: 203.0.113.1}]}, \
            {name: eno1.4000, vlan: {id: 4000, link: eno1}, mtu: 1400, addresses: [192.168.100.2/24]}]";
        let cluster = "controlPlaneEndpoint: 192.168.100.10\n  virtualIP: 192.168.100.10";
        let said = warned("controlplane", network, cluster);
        assert!(
            said.contains("reaches the cluster (192.168.100.10) through eno1.4000"),
            "{said}"
        );
    }

    #[test]
    fn two_ways_out_that_are_alike_are_one_to_warn_of() {
        let network = |options: &str| {
            format!(
                ", interfaces: [{{name: eno1, dhcp: true}}, {{name: eno2, dhcp: true{options}}}]"
            )
        };
        let said = warned("worker", &network(""), "controlPlaneEndpoint: api.example");
        assert!(said.contains("the same metric on eno1 and eno2"), "{said}");
        let decided = network(", dhcpOptions: {routeMetric: 2048}");
        assert_eq!(
            warned("worker", &decided, "controlPlaneEndpoint: api.example"),
            ""
        );
    }

    #[test]
    fn a_bridge_that_dhcp_does_not_know_is_one_to_warn_of() {
        let said = |card: &str| {
            let network = format!(
                ", interfaces: [{{name: br0, bridge: {{interfaces: [{card}]}}, dhcp: true}}]"
            );
            warned("worker", &network, "controlPlaneEndpoint: api.example")
        };
        assert!(said("eth0").contains("select eth0 by hardwareAddress so that br0 uses that NIC's MAC address"));
        assert_eq!(said("{hardwareAddress: '6c:4b:90:00:00:01'}"), "");
        let above = ", interfaces: [{name: eth0}, {name: eth0.5, vlan: {id: 5, link: eth0}}, \
            {name: br0, bridge: {interfaces: [eth0.5]}, dhcp: true}]";
        assert_eq!(
            warned("worker", above, "controlPlaneEndpoint: api.example"),
            ""
        );
    }

    #[test]
    fn metrics_that_are_opened_and_not_admitted_are_one_to_warn_of() {
        let cluster = "controlPlaneEndpoint: api.example\n  \
            controllerManager: {extraArgs: {bind-address: 0.0.0.0}}\n  \
            scheduler: {extraArgs: {bind-address: 0.0.0.0}}\n  \
            proxy: {extraConfig: {metricsBindAddress: '0.0.0.0:10249'}}\n  \
            etcd: {extraArgs: {listen-metrics-urls: 'http://0.0.0.0:2381'}}";
        let said = |role: &str, ports: &str| {
            let entry = format!(", firewall: {{ingress: [{{name: metrics, ports: [{ports}]}}]}}");
            warned(role, &entry, cluster)
        };
        let all = warned("controlplane", "", cluster);
        assert!(
            all.contains("metrics ports 10257, 10259, 10249, 2381:"),
            "{all}"
        );
        assert!(said("controlplane", "10257-10259, 2381").contains("metrics ports 10249:"));
        assert_eq!(said("controlplane", "10249, 10257-10259, 2381"), "");
        assert!(said("worker", "'80'").contains("metrics ports 10249:"));
        assert_eq!(
            warned("controlplane", ", firewall: {enabled: false}", cluster),
            ""
        );
        let own = cluster.replace("0.0.0.0", "127.0.0.1");
        assert_eq!(warned("controlplane", "", &own), "");
    }
}
