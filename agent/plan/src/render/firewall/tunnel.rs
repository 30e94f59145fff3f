//! Renders the nftables chains that keep pod traffic inside the WireGuard tunnel.
//!
//! The rules consult the routing table to exempt nodes that do not use the tunnel yet. A node that
//! switches therefore needs no firewall reload on the other nodes.

use std::fmt::Write;

use machine_config::MachineConfig;

use super::{MACHINE_API_PORT, TrafficSource, family_keyword};
use crate::network::tunnel::TUNNEL_DEVICE;

pub(super) fn write_tunnel_chains(text: &mut String, config: &MachineConfig) {
    let pod_links = format!("\"cni0\", \"{TUNNEL_DEVICE}\"");
    let mut incoming = vec![
        "# Other interfaces may carry only the pod addresses that have a direct route.".to_owned(),
        format!("iifname {{ \"lo\", {pod_links} }} accept"),
    ];
    let mut outgoing = vec![
        "# Traffic to pods never follows the default route, even if the tunnel is down.".to_owned(),
        format!("oifname {{ \"lo\", {pod_links} }} accept"),
        "# The machine API stays reachable from local subnets inside the pod range.".to_owned(),
        format!("tcp sport {MACHINE_API_PORT} fib saddr type local accept"),
    ];
    for range in config.pod_subnets() {
        let v4 = range.addr().is_ipv4();
        let (ip, pods) = (family_keyword(v4), TrafficSource::Pods.set_name(v4));
        let peers = if v4 { "peers4" } else { "peers6" };
        incoming.push(format!(
            "{ip} saddr @{pods} fib saddr oifname {{ {pod_links} }} drop"
        ));
        incoming.push(format!("{ip} saddr @{pods} fib saddr type != unicast drop"));
        outgoing.push(format!(
            "{ip} daddr @{pods} rt {ip} nexthop != @{peers} drop"
        ));
    }
    let clamp_mss = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu";
    let mut forwarded = vec![
        "# Outside clients, and pods that are older than the tunnel, have a larger MTU.".to_owned(),
        format!("iifname {{ {pod_links} }} {clamp_mss}"),
        format!("oifname {{ {pod_links} }} {clamp_mss}"),
    ];
    if config.network().firewall.enabled {
        forwarded.extend([
            "# Outside hosts enter the tunnel only through Services, because they get a pod \
             address."
                .to_owned(),
            "ct state established,related accept".to_owned(),
            "ct status dnat accept".to_owned(),
            format!("iifname != \"cni0\" oifname \"{TUNNEL_DEVICE}\" drop"),
        ]);
    }
    write_chain(text, "prerouting", "raw", &incoming);
    write_chain(text, "forward", "mangle", &forwarded);
    write_chain(text, "postrouting", "filter", &outgoing);
    write_source_check_chain(text, config);
}

/// Until the device has an address, masquerading selects the node IP, which peers reject. Conntrack
/// would keep that translation for as long as a UDP client keeps sending. A dropped first packet
/// leaves no conntrack entry.
fn write_source_check_chain(text: &mut String, config: &MachineConfig) {
    text.push_str(
        "    chain tunnel_source {\n        type filter hook postrouting priority srcnat + 1; \
         policy accept;\n",
    );
    for range in config.pod_subnets() {
        let v4 = range.addr().is_ipv4();
        let (ip, pods) = (family_keyword(v4), TrafficSource::Pods.set_name(v4));
        let _infallible = writeln!(
            text,
            "        oifname \"{TUNNEL_DEVICE}\" ct state new {ip} saddr != @{pods} drop"
        );
    }
    text.push_str("    }\n");
}

fn write_chain(text: &mut String, hook: &str, priority: &str, rules: &[String]) {
    let _infallible = writeln!(
        text,
        "    chain tunnel_{hook} {{\n        type filter hook {hook} priority {priority}; policy accept;\n        {}\n    }}",
        rules.join("\n        ")
    );
}
