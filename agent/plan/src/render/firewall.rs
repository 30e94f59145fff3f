//! Renders the host firewall and the masquerading rules for pod traffic. All rules are in one
//! nftables table, and no other table is touched.

mod tunnel;

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use machine_config::{IngressRule, MachineConfig, ProxyMode};

use super::args::last_value;
use super::keepalived::{UNFORWARDED_TTL, vrrp_peers};
use super::{API_SERVER_PORT, join};
use crate::facts::HostFacts;
use crate::network::tunnel::{TUNNEL_DEVICE, TUNNEL_PORT};
use crate::render::files::RenderedFile;

const RULES_FILE: &str = "/etc/nftables.d/machined.nft";

/// The TCP port of the machine API.
pub const MACHINE_API_PORT: u16 = 50_000;

/// The default value of the API server's `--service-node-port-range`.
const DEFAULT_NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The node-to-node traffic of common CNI plugins:
/// - TCP: BGP, Cilium health checks, Hubble and Typha.
/// - UDP: VXLAN (including the port that Flannel and Cilium use), Geneve, and WireGuard for
///   Flannel, Calico and Cilium.
/// - The IP-in-IP and ESP protocols.
const CNI_TRAFFIC_MATCHES: [&str; 3] = [
    "tcp dport { 179, 4240, 4244, 5473 }",
    "udp dport { 4789, 6081, 8472, 51820-51821, 51871 }",
    "meta l4proto { 4, 50 }",
];

/// Renders the firewall rules as a single `nft -f` transaction, so the table is either replaced
/// completely or left unchanged.
#[must_use]
pub fn firewall_rules(config: &MachineConfig, facts: &HostFacts) -> RenderedFile {
    // Deleting a missing table would fail, so the script declares the table first.
    let mut text = String::from(
        "# Replaces the machined table. Other tables on this host are not changed.\n\
         table inet machined\ndelete table inet machined\n",
    );
    let filters_input = config.network().firewall.enabled;
    let node = config.role().is_kubernetes_node();
    let masquerades_pods = node && config.network_addon().agent_masquerades_pod_traffic();
    if filters_input || masquerades_pods {
        text.push_str("\ntable inet machined {\n");
        let nodes = node_subnets(config, facts);
        if filters_input {
            write_subnet_set(&mut text, TrafficSource::Nodes, &nodes);
        }
        if (filters_input && node) || config.uses_pod_tunnel() {
            write_peer_sets(&mut text, &facts.peer_addresses);
        }
        if node {
            write_subnet_set(&mut text, TrafficSource::Pods, config.pod_subnets());
        }
        for v4 in virtual_ip_families(config).filter(|_| filters_input) {
            write_releasing_vip_set(&mut text, v4);
        }
        if filters_input {
            let chain = InputChainWriter {
                text,
                nodes: &nodes,
                pods: config.pod_subnets(),
            };
            text = chain.write_input_chain(config, facts.node_ip, &vrrp_peers(config, facts));
        }
        if masquerades_pods {
            write_masquerade_chain(&mut text, config);
        }
        if config.uses_pod_tunnel() {
            tunnel::write_tunnel_chains(&mut text, config);
        }
        text.push_str("}\n");
    }
    super::platform::write_metadata_block(&mut text, config, &facts.platform);
    RenderedFile::world_readable(RULES_FILE, text)
}

/// Returns the subnets in which the cluster's other machines are: this machine's own subnets, the
/// configured node subnets, and the addresses of the control planes.
pub(super) fn node_subnets(config: &MachineConfig, facts: &HostFacts) -> Vec<IpNet> {
    // Ignore a /0 subnet: it allows any node address, so it does not identify nodes.
    let configured = config.node_ip_subnets().iter().copied();
    let configured = configured.filter(|net| net.prefix_len() > 0);
    let control_planes = facts
        .control_planes
        .iter()
        .chain(config.control_plane_addresses());
    // If this machine runs an etcd member, also include the other members, in whichever subnet they
    // are.
    let members = config
        .dedicated_etcd_addresses()
        .filter(|_| config.has_etcd_member());
    let machines = control_planes.chain(members.into_iter().flatten());
    let machines = machines.map(|ip| IpNet::from(*ip));
    let all = facts.subnets.iter().copied().chain(configured);
    let all: BTreeSet<IpNet> = all.chain(machines).map(|net| net.trunc()).collect();
    IpNet::aggregate(&all.into_iter().collect())
}

/// The kubelet port and kube-proxy's health port. They are open only to nodes, even if the NodePort
/// range includes them.
const KUBELET_PORTS: [u16; 2] = [10250, 10256];

/// Returns the NodePort range from the API server's arguments, or the default. Accepts every format
/// that the API server does.
fn node_ports(config: &MachineConfig) -> RangeInclusive<u16> {
    let configured = last_value(&config.api_server().extra_args, "service-node-port-range");
    configured
        .and_then(parse_port_range)
        .unwrap_or(DEFAULT_NODE_PORTS)
}

fn parse_port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let port = |text: &str| text.trim().parse::<u16>().ok();
    let range = if let Some((first, more)) = text.split_once('+') {
        let first = port(first)?;
        first..=first.saturating_add(port(more)?)
    } else if let Some((first, last)) = text.split_once('-') {
        port(first)?..=port(last)?
    } else {
        port(text)?..=port(text)?
    };
    (*range.start() > 0 && range.start() <= range.end()).then_some(range)
}

/// The traffic source that a rule matches.
#[derive(Clone, Copy)]
enum TrafficSource {
    Nodes,
    Pods,
}

impl TrafficSource {
    /// Returns the name of this source's nftables set for one IP family.
    fn set_name(self, v4: bool) -> String {
        let prefix = match self {
            Self::Nodes => "nodes",
            Self::Pods => "pods",
        };
        format!("{prefix}{}", if v4 { 4 } else { 6 })
    }
}

/// Returns the subnets of one IP family as a comma-separated list, or `None` if there are none.
fn subnets_of_family(subnets: &[IpNet], v4: bool) -> Option<String> {
    let in_family = subnets.iter().filter(|net| net.addr().is_ipv4() == v4);
    let list = join(in_family).replace(',', ", ");
    (!list.is_empty()).then_some(list)
}

const fn family_keyword(v4: bool) -> &'static str {
    if v4 { "ip" } else { "ip6" }
}

fn write_subnet_set(text: &mut String, source: TrafficSource, subnets: &[IpNet]) {
    for v4 in [true, false] {
        if let Some(elements) = subnets_of_family(subnets, v4) {
            let (name, kind) = (
                source.set_name(v4),
                if v4 { "ipv4_addr" } else { "ipv6_addr" },
            );
            let _infallible = write!(
                text,
                "    set {name} {{\n        type {kind}\n        flags interval\n        \
                 elements = {{ {elements} }}\n    }}\n"
            );
        }
    }
}

/// Writes the sets of the other Nodes' addresses. They are separate from the node subnets, which
/// may reach etcd, because a kubelet can report any address.
fn write_peer_sets(text: &mut String, addresses: &[IpAddr]) {
    text.push_str("    # The addresses of the other Nodes, from the Kubernetes API.\n");
    for (name, kind, v4) in [
        ("peers4", "ipv4_addr", true),
        ("peers6", "ipv6_addr", false),
    ] {
        let _infallible = writeln!(text, "    set {name} {{\n        type {kind}");
        let elements = join(addresses.iter().filter(|ip| ip.is_ipv4() == v4)).replace(',', ", ");
        if !elements.is_empty() {
            let _infallible = writeln!(text, "        elements = {{ {elements} }}");
        }
        text.push_str("    }\n");
    }
}

/// Returns the IP family of each virtual IP that this machine may hold: `true` for IPv4.
fn virtual_ip_families(config: &MachineConfig) -> impl Iterator<Item = bool> {
    let is_control_plane = config.role().is_control_plane();
    let shared = config.virtual_ips().filter(move |_| is_control_plane);
    shared.map(|ip| ip.is_ipv4())
}

/// Returns the name of the nftables set for virtual IPs that this machine is about to release. The
/// code that releases an address adds it to the set. Existing connections then continue, while new
/// connections are dropped and retry until the next holder has the address.
#[must_use]
pub const fn nft_set_name_for_draining_vips(v4: bool) -> &'static str {
    if v4 { "leaving" } else { "leaving6" }
}

fn write_releasing_vip_set(text: &mut String, v4: bool) {
    let kind = if v4 { "ipv4_addr" } else { "ipv6_addr" };
    let _infallible = write!(
        text,
        "    set {} {{\n        type {kind}\n        flags timeout\n    }}\n",
        nft_set_name_for_draining_vips(v4)
    );
}

/// Writes the rules that masquerade traffic from pods to non-pod addresses, because outside hosts
/// have no route back to pods. Pod-to-pod traffic keeps its source address, and traffic that stays
/// on the bridge is not routed at all.
///
/// Tunnel peers accept only pod addresses, so other sources that enter the tunnel are masqueraded
/// too, such as a socket that is bound to the node IP.
fn write_masquerade_chain(text: &mut String, config: &MachineConfig) {
    let pods = config.pod_subnets();
    text.push_str(
        "    chain postrouting {\n        type nat hook postrouting priority srcnat; policy \
         accept;\n",
    );
    for v4 in [true, false] {
        if subnets_of_family(pods, v4).is_some() {
            let (ip, set) = (family_keyword(v4), TrafficSource::Pods.set_name(v4));
            let _infallible = writeln!(
                text,
                "        {ip} saddr @{set} {ip} daddr != @{set} oifname != \"cni0\" masquerade"
            );
            if config.uses_pod_tunnel() {
                let _infallible = writeln!(
                    text,
                    "        {ip} saddr != @{set} oifname \"{TUNNEL_DEVICE}\" masquerade"
                );
            }
        }
    }
    text.push_str("    }\n");
}

/// IPVS takes a service's packets from the input hook at priority 99. A later chain never sees the packets that IPVS forwards, and
/// still filters all other ports of the addresses on `kube-ipvs0`.
const PRIORITY_AFTER_IPVS: &str = "110";

/// Ignores `cluster.proxy.enabled`, because the operator may run a kube-proxy of their own.
pub(super) fn uses_ipvs(config: &MachineConfig) -> bool {
    config.role().is_kubernetes_node() && config.kube_proxy().mode == ProxyMode::Ipvs
}

struct InputChainWriter<'a> {
    text: String,
    nodes: &'a [IpNet],
    pods: &'a [IpNet],
}

impl InputChainWriter<'_> {
    /// Writes the input chain, which filters traffic addressed to this machine. Forwarded pod and
    /// Service traffic is not filtered.
    fn write_input_chain(
        mut self,
        config: &MachineConfig,
        node_ip: IpAddr,
        peers: &BTreeSet<IpAddr>,
    ) -> String {
        self.text.push_str("    chain input {\n");
        let priority = if uses_ipvs(config) {
            PRIORITY_AFTER_IPVS
        } else {
            "filter"
        };
        self.rule(format!(
            "type filter hook input priority {priority}; policy drop;"
        ));
        self.comment("The machine API is always reachable, so that a bad rule can be corrected.");
        self.rule(format!("tcp dport {MACHINE_API_PORT} accept"));
        if config.role().is_control_plane() && config.virtual_ip().is_some() {
            self.comment(
                "VRRP from peers. The TTL check rejects pods, which may use their node's address.",
            );
            for peer in peers {
                let (ip, hop_limit) = if peer.is_ipv4() {
                    ("ip", "ip ttl")
                } else {
                    ("ip6", "ip6 hoplimit")
                };
                self.rule(format!(
                    "meta l4proto 112 {ip} saddr {peer} {hop_limit} {UNFORWARDED_TTL} accept"
                ));
            }
            self.rule("meta l4proto 112 drop");
        }
        self.rule("ct state established,related accept");
        for v4 in virtual_ip_families(config) {
            self.comment("Drop new connections to a virtual IP that is moving to another machine.");
            let ip = family_keyword(v4);
            self.rule(format!(
                "{ip} daddr @{} tcp dport {API_SERVER_PORT} drop",
                nft_set_name_for_draining_vips(v4)
            ));
        }
        self.rule("iifname \"lo\" accept");
        self.comment("Protect loopback services, because kube-proxy may enable routing to them.");
        self.rule("ip daddr 127.0.0.0/8 drop");
        self.comment("ICMP and ICMPv6: errors, echo, and neighbour and router discovery.");
        self.rule("meta l4proto { 1, 58 } accept");
        self.comment("DHCP replies.");
        self.rule("udp sport 67 udp dport 68 accept");
        self.rule("ip6 saddr fe80::/10 udp sport 547 udp dport 546 accept");
        self.accept_ingress(&config.network().firewall.ingress);
        if !config.role().is_kubernetes_node() {
            self.comment("etcd, only from the cluster's machines.");
            self.accept_from(TrafficSource::Nodes, "tcp dport 2379-2380");
            self.text.push_str("    }\n");
            return self.text;
        }
        if config.role().is_control_plane() {
            self.comment("The API server from anywhere; etcd only from nodes, not from pods.");
            self.rule(format!("tcp dport {API_SERVER_PORT} accept"));
            self.accept_from(TrafficSource::Nodes, "tcp dport 2379-2380");
            self.rule("tcp dport 2379-2380 drop");
        }
        let ingress = config.network().firewall.ingress.iter();
        let closed: Vec<_> = ingress
            .filter(|rule| rule.allow_cluster == Some(false))
            .collect();
        if closed.is_empty() {
            self.accept_other_nodes();
        }
        if config.uses_pod_tunnel() {
            self.comment("WireGuard authenticates its peers, which may send from any address.");
            self.rule(format!("udp dport {TUNNEL_PORT} accept"));
        }
        self.comment("kubelet, and kube-proxy's health check.");
        let [kubelet, kube_proxy] = KUBELET_PORTS;
        self.accept_from(
            TrafficSource::Nodes,
            &format!("tcp dport {{ {kubelet}, {kube_proxy} }}"),
        );
        if config.network_addon().may_use_host_ports_between_nodes() {
            self.comment("Traffic of a third-party pod network between nodes.");
            for matcher in CNI_TRAFFIC_MATCHES {
                self.accept_from(TrafficSource::Nodes, matcher);
            }
        }
        self.comment("MetalLB's memberlist traffic between nodes.");
        self.accept_from(TrafficSource::Nodes, "meta l4proto { 6, 17 } th dport 7946");
        self.accept_services(config, node_ip);
        if !closed.is_empty() {
            self.drop_remaining_sources(&closed);
            self.accept_other_nodes();
        }
        self.comment("Traffic from pods to the host.");
        self.accept_from(TrafficSource::Pods, "");
        self.text.push_str("    }\n");
        self.text
    }

    fn accept_other_nodes(&mut self) {
        // The sending node translates a Service's address, so `ct status dnat` does not match here.
        self.comment("Other Nodes: tunnels, and Services with a backend on the host network.");
        self.rule("ip saddr @peers4 accept");
        self.rule("ip6 saddr @peers6 accept");
    }

    /// Closes the rules' ports to all sources that nothing has accepted yet. kubelet stays reachable,
    /// because API servers and metrics-server need it.
    fn drop_remaining_sources(&mut self, entries: &[&IngressRule]) {
        for entry in entries {
            self.comment(&format!(
                "{}: closed to other Nodes and to pods.",
                entry.name
            ));
            for range in &entry.ports {
                let ports = format_range_excluding(range.clone(), &KUBELET_PORTS);
                if !ports.is_empty() {
                    self.rule(format!("{} dport {ports} drop", entry.protocol));
                }
            }
        }
    }

    /// Accepts service traffic that ends on this machine.
    fn accept_services(&mut self, config: &MachineConfig, node_ip: IpAddr) {
        self.comment("Services, including those with an endpoint on this machine.");
        self.rule("ct status dnat accept");
        let ports = format_range_excluding(node_ports(config), &KUBELET_PORTS);
        if !ports.is_empty() {
            self.rule(format!("meta l4proto {{ 6, 17 }} th dport {ports} accept"));
        }
        if uses_ipvs(config) {
            self.comment(
                "IPVS has sent these to a pod on the host network, and does not mark them as DNAT.",
            );
            let ip = family_keyword(node_ip.is_ipv4());
            self.rule(format!(
                "{ip} daddr {node_ip} ct original {ip} daddr != {node_ip} accept"
            ));
            if !ports.is_empty() {
                self.rule(format!(
                    "meta l4proto {{ 6, 17 }} ct original proto-dst {ports} accept"
                ));
            }
        }
        self.comment("Cilium marks the Ingress and Gateway API traffic that it hands to Envoy.");
        self.rule("meta mark & 0xf00 == 0x200 accept");
    }

    /// Writes the ingress rules from the config.
    fn accept_ingress(&mut self, entries: &[IngressRule]) {
        for entry in entries {
            self.comment(&entry.name);
            let ports: Vec<String> = entry.ports.iter().map(format_range).collect();
            let matcher = format!("{} dport {{ {} }} accept", entry.protocol, ports.join(", "));
            if entry.subnets.is_empty() {
                self.rule(&matcher);
            }
            for v4 in [true, false] {
                if let Some(subnets) = subnets_of_family(&entry.subnets, v4) {
                    let ip = family_keyword(v4);
                    self.rule(format!("{ip} saddr {{ {subnets} }} {matcher}"));
                }
            }
        }
    }

    fn accept_from(&mut self, source: TrafficSource, matcher: &str) {
        let subnets = match source {
            TrafficSource::Nodes => self.nodes,
            TrafficSource::Pods => self.pods,
        };
        for v4 in [true, false] {
            if subnets_of_family(subnets, v4).is_some() {
                let (ip, set) = (family_keyword(v4), source.set_name(v4));
                let matcher = if matcher.is_empty() {
                    ""
                } else {
                    &format!("{matcher} ")
                };
                self.rule(format!("{ip} saddr @{set} {matcher}accept"));
            }
        }
    }

    fn comment(&mut self, text: &str) {
        self.rule(format!("# {text}"));
    }

    fn rule(&mut self, text: impl Display) {
        let _infallible = writeln!(self.text, "        {text}");
    }
}

/// Formats `range` without the sorted `ports` in nftables syntax. Returns an empty string if no
/// port remains.
fn format_range_excluding(range: RangeInclusive<u16>, ports: &[u16]) -> String {
    let (mut first, last) = range.into_inner();
    let mut ranges = Vec::new();
    for &port in ports {
        if !(first..=last).contains(&port) {
            continue;
        }
        if first < port {
            ranges.push(format_range(&(first..=port - 1)));
        }
        first = port + 1;
    }
    if first <= last {
        ranges.push(format_range(&(first..=last)));
    }
    match ranges.as_slice() {
        [] => String::new(),
        [only] => only.clone(),
        _ => format!("{{ {} }}", ranges.join(", ")),
    }
}

fn format_range(range: &RangeInclusive<u16>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{}-{}", range.start(), range.end())
    }
}

#[cfg(test)]
mod tests;
