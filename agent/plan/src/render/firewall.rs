//! Whom the machine lets in, and which packets of pods leave with its own address: one nftables table,
//! and nothing of anybody else's.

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

/// Where the machine API listens.
pub const MACHINE_API_PORT: u16 = 50_000;

/// The API server's `--service-node-port-range`, where it is not told otherwise.
const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// What the common pod networks send from node to node: BGP, Cilium's health checks and Hubble, Typha; Geneve, VXLAN
/// (also Flannel's and Cilium's port), WireGuard (Flannel's and Calico's, Cilium's); IP in IP and ESP.
const OVERLAYS: [&str; 3] = [
    "tcp dport { 179, 4240, 4244, 5473 }",
    "udp dport { 4789, 6081, 8472, 51820-51821, 51871 }",
    "meta l4proto { 4, 50 }",
];

/// The rules, as one transaction for `nft -f`: the table as it was is gone, and as it should be is there,
/// or nothing has changed.
#[must_use]
pub fn firewall(config: &MachineConfig, facts: &HostFacts) -> RenderedFile {
    // Deleting what is not there would fail: it is made first.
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

/// Where other machines of the cluster are: the subnet of this one's own address, those that the
/// document gives nodes, and the control planes, wherever they are.
pub(super) fn node_subnets(config: &MachineConfig, facts: &HostFacts) -> Vec<IpNet> {
    // A document that lets a node be anywhere does not say who is one.
    let told = config.node_ip_subnets().iter().copied();
    let told = told.filter(|net| net.prefix_len() > 0);
    let control_planes = facts.control_planes.iter().chain(config.control_planes());
    // Other members, wherever they are, where this machine has one.
    let members = config.etcd_members().filter(|_| config.has_etcd_member());
    let machines = control_planes.chain(members.into_iter().flatten());
    let machines = machines.map(|ip| IpNet::from(*ip));
    let all = facts.subnets.iter().copied().chain(told);
    let all: BTreeSet<IpNet> = all.chain(machines).map(|net| net.trunc()).collect();
    IpNet::aggregate(&all.into_iter().collect())
}

/// kubelet's, and where kube-proxy says that it is well: for nodes alone, whatever services may have.
const KUBELET_PORTS: [u16; 2] = [10250, 10256];

/// What the API server was told, in any of the forms that it reads.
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

/// Whose packets a rule is about.
#[derive(Clone, Copy)]
enum Peers {
    Nodes,
    Pods,
}

impl Peers {
    /// The name of its set of one family.
    fn set(self, v4: bool) -> String {
        let who = match self {
            Self::Nodes => "nodes",
            Self::Pods => "pods",
        };
        format!("{who}{}", if v4 { 4 } else { 6 })
    }
}

/// The subnets of a family, if there are any.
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

/// Of which families the machine may hold an address that is another's later: whether each is IPv4.
fn shares(config: &MachineConfig) -> impl Iterator<Item = bool> {
    let holds = config.role().is_control_plane();
    let shared = config.virtual_ips().filter(move |_| holds);
    shared.map(|ip| ip.is_ipv4())
}

/// Addresses that this machine is about to give up, by their family, put there by who gives them up: connections that exist go on, and
/// new ones wait for who has the address next.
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

/// What a pod sends to whoever is no pod leaves with the node's address, since nobody else knows the
/// way back. Pods see each other's own. What stays on the bridge is not routed at all.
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
    /// What is for this machine itself. What it forwards, pods' and services' packets, is not filtered.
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

    /// What the document admits.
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

/// A range without some ports in it, in order, as nftables has it; empty where nothing is left.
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
