//! Renders the host firewall and the masquerading rules for pod traffic. All rules are in one
//! nftables table, and no other table is touched.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use machine_config::{Ingress, MachineConfig, ProxyMode};

use super::args::last;
use super::keepalived::{NOT_FORWARDED, peers};
use super::{API_PORT, join};
use crate::facts::HostFacts;
use crate::files::RenderedFile;

const RULES: &str = "/etc/nftables.d/machined.nft";

/// The TCP port of the machine API.
pub const MACHINE_API_PORT: u16 = 50_000;

/// The default value of the API server's `--service-node-port-range`.
const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The node-to-node traffic of common CNI plugins:
/// - TCP: BGP, Cilium health checks, Hubble and Typha.
/// - UDP: VXLAN (including the port that Flannel and Cilium use), Geneve, and WireGuard for
///   Flannel, Calico and Cilium.
/// - The IP-in-IP and ESP protocols.
const OVERLAYS: [&str; 3] = [
    "tcp dport { 179, 4240, 4244, 5473 }",
    "udp dport { 4789, 6081, 8472, 51820-51821, 51871 }",
    "meta l4proto { 4, 50 }",
];

/// Renders the firewall rules as a single `nft -f` transaction, so the table is either replaced
/// completely or left unchanged.
#[must_use]
pub fn firewall(config: &MachineConfig, facts: &HostFacts) -> RenderedFile {
    // Deleting a missing table would fail, so the script declares the table first.
    let mut text = String::from(
        "# machined's own table, whole: no other table of this host is touched.\n\
         table inet machined\ndelete table inet machined\n",
    );
    let admits = config.network().firewall.enabled;
    let node = config.role().has_node();
    let hides_pods = node && config.network_addon().masquerades();
    if admits || hides_pods {
        text.push_str("\ntable inet machined {\n");
        let nodes = node_subnets(config, facts);
        if admits {
            set(&mut text, Peers::Nodes, &nodes);
        }
        if node {
            set(&mut text, Peers::Pods, config.pod_subnets());
        }
        for v4 in shares(config).filter(|_| admits) {
            leaving(&mut text, v4);
        }
        if admits {
            let chain = Chain {
                text,
                nodes: &nodes,
                pods: config.pod_subnets(),
            };
            text = chain.input(config, facts.node_ip, &peers(config, facts));
        }
        if hides_pods {
            masquerade(&mut text, config.pod_subnets());
        }
        text.push_str("}\n");
    }
    RenderedFile::public(RULES, text)
}

/// Returns the subnets in which the cluster's other machines are: this machine's own subnets, the
/// configured node subnets, and the addresses of the control planes.
pub(super) fn node_subnets(config: &MachineConfig, facts: &HostFacts) -> Vec<IpNet> {
    // Ignore a /0 subnet: it allows any node address, so it does not identify nodes.
    let told = config.node_ip_subnets().iter().copied();
    let told = told.filter(|net| net.prefix_len() > 0);
    let control_planes = facts.control_planes.iter().chain(config.control_planes());
    // If this machine runs an etcd member, also include the other members, in whichever subnet they
    // are.
    let members = config.etcd_members().filter(|_| config.has_etcd_member());
    let machines = control_planes.chain(members.into_iter().flatten());
    let machines = machines.map(|ip| IpNet::from(*ip));
    let all = facts.subnets.iter().copied().chain(told);
    let all: BTreeSet<IpNet> = all.chain(machines).map(|net| net.trunc()).collect();
    IpNet::aggregate(&all.into_iter().collect())
}

/// The kubelet port and kube-proxy's health port. They are open only to nodes, even if the NodePort
/// range includes them.
const KUBELET_PORTS: [u16; 2] = [10250, 10256];

/// Returns the NodePort range from the API server's arguments, or the default. Accepts every format
/// that the API server does.
fn node_ports(config: &MachineConfig) -> RangeInclusive<u16> {
    let told = last(&config.api_server().extra_args, "service-node-port-range");
    told.and_then(port_range).unwrap_or(NODE_PORTS)
}

fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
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
enum Peers {
    Nodes,
    Pods,
}

impl Peers {
    /// Returns the name of this source's nftables set for one IP family.
    fn set(self, v4: bool) -> String {
        let who = match self {
            Self::Nodes => "nodes",
            Self::Pods => "pods",
        };
        format!("{who}{}", if v4 { 4 } else { 6 })
    }
}

/// Returns the subnets of one IP family as a comma-separated list, or `None` if there are none.
fn family(subnets: &[IpNet], v4: bool) -> Option<String> {
    let of_it = subnets.iter().filter(|net| net.addr().is_ipv4() == v4);
    let words = join(of_it).replace(',', ", ");
    (!words.is_empty()).then_some(words)
}

const fn header(v4: bool) -> &'static str {
    if v4 { "ip" } else { "ip6" }
}

fn set(text: &mut String, source: Peers, subnets: &[IpNet]) {
    for v4 in [true, false] {
        if let Some(elements) = family(subnets, v4) {
            let (name, kind) = (source.set(v4), if v4 { "ipv4_addr" } else { "ipv6_addr" });
            let _infallible = write!(
                text,
                "    set {name} {{\n        type {kind}\n        flags interval\n        \
                 elements = {{ {elements} }}\n    }}\n"
            );
        }
    }
}

/// Returns the IP family of each virtual IP that this machine may hold: `true` for IPv4.
fn shares(config: &MachineConfig) -> impl Iterator<Item = bool> {
    let holds = config.role().is_control_plane();
    let shared = config.virtual_ips().filter(move |_| holds);
    shared.map(|ip| ip.is_ipv4())
}

/// Returns the name of the nftables set for virtual IPs that this machine is about to release. The
/// code that releases an address adds it to the set. Existing connections then continue, while new
/// connections are dropped and retry until the next holder has the address.
#[must_use]
pub const fn leaving_set(v4: bool) -> &'static str {
    if v4 { "leaving" } else { "leaving6" }
}

fn leaving(text: &mut String, v4: bool) {
    let kind = if v4 { "ipv4_addr" } else { "ipv6_addr" };
    let _infallible = write!(
        text,
        "    set {} {{\n        type {kind}\n        flags timeout\n    }}\n",
        leaving_set(v4)
    );
}

/// Writes the rules that masquerade traffic from pods to non-pod addresses, because outside hosts
/// have no route back to pods. Pod-to-pod traffic keeps its source address, and traffic that stays
/// on the bridge is not routed at all.
fn masquerade(text: &mut String, pods: &[IpNet]) {
    text.push_str("    chain postrouting {\n        type nat hook postrouting priority srcnat; policy accept;\n");
    for v4 in [true, false] {
        if family(pods, v4).is_some() {
            let (ip, set) = (header(v4), Peers::Pods.set(v4));
            let _infallible = writeln!(
                text,
                "        {ip} saddr @{set} {ip} daddr != @{set} oifname != \"cni0\" masquerade"
            );
        }
    }
    text.push_str("    }\n");
}

/// IPVS takes a service's packets from the input hook at priority 99. A later chain never sees the packets that IPVS forwards, and
/// still filters all other ports of the addresses on `kube-ipvs0`.
const AFTER_IPVS: &str = "110";

fn uses_ipvs(config: &MachineConfig) -> bool {
    config.role().has_node() && config.proxy().enabled && config.proxy().mode == ProxyMode::Ipvs
}

struct Chain<'a> {
    text: String,
    nodes: &'a [IpNet],
    pods: &'a [IpNet],
}

impl Chain<'_> {
    /// Writes the input chain, which filters traffic addressed to this machine. Forwarded pod and
    /// Service traffic is not filtered.
    fn input(
        mut self,
        config: &MachineConfig,
        node_ip: IpAddr,
        peers: &BTreeSet<IpAddr>,
    ) -> String {
        self.text.push_str("    chain input {\n");
        let priority = if uses_ipvs(config) {
            AFTER_IPVS
        } else {
            "filter"
        };
        self.rule(format!(
            "type filter hook input priority {priority}; policy drop;"
        ));
        self.note("Whatever else is wrong here: who may change it gets in.");
        self.rule(format!("tcp dport {MACHINE_API_PORT} accept"));
        if config.role().is_control_plane() && config.virtual_ip().is_some() {
            self.note("VRRP, of who may hold the virtual IP. What a pod sends was forwarded, and may have its node's address.");
            for peer in peers {
                let (ip, distance) = if peer.is_ipv4() {
                    ("ip", "ip ttl")
                } else {
                    ("ip6", "ip6 hoplimit")
                };
                self.rule(format!(
                    "meta l4proto 112 {ip} saddr {peer} {distance} {NOT_FORWARDED} accept"
                ));
            }
            self.rule("meta l4proto 112 drop");
        }
        self.rule("ct state established,related accept");
        for v4 in shares(config) {
            self.note(
                "An address that is about to be another machine's: who comes now finds it there.",
            );
            let ip = header(v4);
            self.rule(format!(
                "{ip} daddr @{} tcp dport {API_PORT} drop",
                leaving_set(v4)
            ));
        }
        self.rule("iifname \"lo\" accept");
        self.note("What listens on loopback, where kube-proxy lets the kernel route to it.");
        self.rule("ip daddr 127.0.0.0/8 drop");
        self.note("ICMP of both families: errors, echo, neighbours and routers.");
        self.rule("meta l4proto { 1, 58 } accept");
        self.note("What DHCP servers answer.");
        self.rule("udp sport 67 udp dport 68 accept");
        self.rule("ip6 saddr fe80::/10 udp sport 547 udp dport 546 accept");
        self.entries(&config.network().firewall.ingress);
        if !config.role().has_node() {
            self.note("etcd for the cluster's machines alone.");
            self.from(Peers::Nodes, "tcp dport 2379-2380");
            self.text.push_str("    }\n");
            return self.text;
        }
        if config.role().is_control_plane() {
            self.note("The API server; etcd for nodes alone, not for their pods.");
            self.rule(format!("tcp dport {API_PORT} accept"));
            self.from(Peers::Nodes, "tcp dport 2379-2380");
            self.rule("tcp dport 2379-2380 drop");
        }
        self.note("kubelet, and what says that kube-proxy is well.");
        let [kubelet, kube_proxy] = KUBELET_PORTS;
        self.from(
            Peers::Nodes,
            &format!("tcp dport {{ {kubelet}, {kube_proxy} }}"),
        );
        if config.network_addon().has_ports_between_nodes() {
            self.note("The pod network between nodes, which is not ours.");
            for what in OVERLAYS {
                self.from(Peers::Nodes, what);
            }
        }
        self.note(
            "Who announces addresses of services (MetalLB) speaks to the others of its kind.",
        );
        self.from(Peers::Nodes, "meta l4proto { 6, 17 } th dport 7946");
        self.services(config, node_ip);
        self.note("Pods reach the machine that they run on.");
        self.from(Peers::Pods, "");
        self.text.push_str("    }\n");
        self.text
    }

    /// Accepts service traffic that ends on this machine.
    fn services(&mut self, config: &MachineConfig, node_ip: IpAddr) {
        self.note("Services, also those that lead to this machine itself.");
        self.rule("ct status dnat accept");
        let ports = without(node_ports(config), &KUBELET_PORTS);
        if !ports.is_empty() {
            self.rule(format!("meta l4proto {{ 6, 17 }} th dport {ports} accept"));
        }
        if uses_ipvs(config) {
            self.note(
                "IPVS has sent these to a pod on the host network, and does not mark them as DNAT.",
            );
            let ip = header(node_ip.is_ipv4());
            self.rule(format!(
                "{ip} daddr {node_ip} ct original {ip} daddr != {node_ip} accept"
            ));
            if !ports.is_empty() {
                self.rule(format!(
                    "meta l4proto {{ 6, 17 }} ct original proto-dst {ports} accept"
                ));
            }
        }
        self.note("Cilium marks the Ingress and Gateway API traffic that it hands to Envoy.");
        self.rule("meta mark & 0xf00 == 0x200 accept");
    }

    /// Writes the ingress rules from the config.
    fn entries(&mut self, entries: &[Ingress]) {
        for entry in entries {
            self.note(&entry.name);
            let ports: Vec<String> = entry.ports.iter().map(shown).collect();
            let what = format!("{} dport {{ {} }} accept", entry.protocol, ports.join(", "));
            if entry.subnets.is_empty() {
                self.rule(&what);
            }
            for v4 in [true, false] {
                if let Some(subnets) = family(&entry.subnets, v4) {
                    let ip = header(v4);
                    self.rule(format!("{ip} saddr {{ {subnets} }} {what}"));
                }
            }
        }
    }

    fn from(&mut self, source: Peers, what: &str) {
        let subnets = match source {
            Peers::Nodes => self.nodes,
            Peers::Pods => self.pods,
        };
        for v4 in [true, false] {
            if family(subnets, v4).is_some() {
                let (ip, set) = (header(v4), source.set(v4));
                let what = if what.is_empty() {
                    ""
                } else {
                    &format!("{what} ")
                };
                self.rule(format!("{ip} saddr @{set} {what}accept"));
            }
        }
    }

    fn note(&mut self, text: &str) {
        self.rule(format!("# {text}"));
    }

    fn rule(&mut self, text: impl Display) {
        let _infallible = writeln!(self.text, "        {text}");
    }
}

/// Formats `range` without the sorted `ports` in nftables syntax. Returns an empty string if no
/// port remains.
fn without(range: RangeInclusive<u16>, ports: &[u16]) -> String {
    let (mut first, last) = range.into_inner();
    let mut ranges = Vec::new();
    for &port in ports {
        if !(first..=last).contains(&port) {
            continue;
        }
        if first < port {
            ranges.push(shown(&(first..=port - 1)));
        }
        first = port + 1;
    }
    if first <= last {
        ranges.push(shown(&(first..=last)));
    }
    match ranges.as_slice() {
        [] => String::new(),
        [one] => one.clone(),
        _ => format!("{{ {} }}", ranges.join(", ")),
    }
}

fn shown(range: &RangeInclusive<u16>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{}-{}", range.start(), range.end())
    }
}

#[cfg(test)]
mod tests;
