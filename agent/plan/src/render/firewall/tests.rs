//! Tests the text of the rendered firewall rules. The agent's tests check their effect with real
//! nftables.

use std::net::IpAddr;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn config(role: &str, machine: &str, cluster: &str) -> MachineConfig {
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: {role}\n  hostname: n1\n{machine}\
         cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
         kubernetesVersion: v1.33.0\n{cluster}"
    );
    let read = machine_config::parse_and_validate(text.as_bytes());
    read.unwrap_or_else(|problems| panic!("{problems}\n{text}"))
        .config
}

fn facts(subnets: &[&str], control_planes: &[&str]) -> HostFacts {
    let node_ip: IpAddr = "10.0.2.15".parse().unwrap();
    HostFacts {
        subnets: subnets.iter().map(|net| net.parse().unwrap()).collect(),
        control_planes: control_planes
            .iter()
            .map(|ip| ip.parse().unwrap())
            .collect(),
        ..HostFacts::with_node_ip(node_ip)
    }
}

fn rules(config: &MachineConfig, facts: &HostFacts) -> String {
    firewall_rules(config, facts).content.expose().to_owned()
}

fn nodes(machine: &str, facts: &HostFacts) -> String {
    let nets = node_subnets(&config("worker", machine, ""), facts);
    join(nets)
}

#[test]
fn ipvs_mode_also_applies_to_a_kube_proxy_that_the_operator_manages() {
    let with_proxy = |fields: &str| {
        let config = config("worker", "", &format!("  proxy: {{{fields}}}\n"));
        let modules = crate::render::host::kernel_modules_to_load(&config);
        (rules(&config, &facts(&[], &[])), modules)
    };
    let unmanaged = with_proxy("enabled: false, mode: ipvs");
    assert_eq!(unmanaged, with_proxy("mode: ipvs"));
    assert!(unmanaged.0.contains("priority 110") && unmanaged.1.contains(&"ip_vs".to_owned()));
    assert!(!with_proxy("enabled: false").0.contains("priority 110"));
}

#[test]
fn node_subnets_come_from_config_interfaces_and_control_plane_addresses() {
    let own = facts(
        &["10.0.2.15/24", "fd00:2::15/64"],
        &["10.0.2.16", "10.9.0.1"],
    );
    assert_eq!(nodes("", &own), "10.0.2.0/24,10.9.0.1/32,fd00:2::/64");
    let setting = "  nodeAddress: {subnets: [10.0.0.0/16, 10.1.0.0/16]}\n";
    assert_eq!(nodes(setting, &own), "10.0.0.0/15,10.9.0.1/32,fd00:2::/64");
    // A subnet that matches every address does not identify nodes, so it is ignored.
    let anywhere = "  nodeAddress: {subnets: [0.0.0.0/0]}\n";
    assert_eq!(nodes(anywhere, &facts(&[], &[])), "");
}

#[test]
fn etcd_role_opens_etcd_and_machine_api_but_no_kubernetes_ports() {
    let cluster = "  etcd: {members: [10.0.2.15, 10.9.0.22]}\n";
    let rules = rules(&config("etcd", "", cluster), &facts(&["10.0.2.15/24"], &[]));
    assert!(rules.contains("{ 10.0.2.0/24, 10.9.0.22/32 }"), "{rules}");
    assert!(
        rules.contains("ip saddr @nodes4 tcp dport 2379-2380 accept"),
        "{rules}"
    );
    assert!(rules.contains("tcp dport 50000 accept"), "{rules}");
    for kubernetes_rule in ["6443", "10250", "th dport", "pods", "masquerade", "4789"] {
        assert!(
            !rules.contains(kubernetes_rule),
            "{kubernetes_rule} in {rules}"
        );
    }
    // A worker does not run etcd, so it ignores the addresses of the etcd members.
    let worker = config("worker", "", cluster);
    assert_eq!(join(node_subnets(&worker, &facts(&[], &[]))), "");
}

#[test]
fn etcd_ports_are_closed_when_no_node_subnet_is_known() {
    let rules = rules(&config("controlplane", "", ""), &facts(&[], &[]));
    assert!(!rules.contains("@nodes"), "{rules}");
    assert!(rules.contains("tcp dport 2379-2380 drop"), "{rules}");
}

#[test]
fn node_port_range_parses_dash_plus_and_single_port_forms_and_is_opened() {
    for (text, expected) in [
        ("30000-32767", Some(30_000..=32_767)),
        ("30000+100", Some(30_000..=30_100)),
        ("65000+1000", Some(65_000..=65_535)),
        ("8080", Some(8080..=8080)),
        ("0-0", None),
        ("9-8", None),
        ("all", None),
    ] {
        assert_eq!(parse_port_range(text), expected, "{text}");
    }
    let setting = "  apiServer: {extraArgs: [{name: service-node-port-range, value: 80-90}]}\n";
    let rules = rules(&config("worker", "", setting), &facts(&[], &[]));
    assert!(rules.contains("th dport 80-90 accept"), "{rules}");
}

#[test]
fn disabled_firewall_keeps_only_pod_masquerading() {
    let off = "  network: {firewall: {enabled: false}}\n";
    let host = facts(&["10.0.2.15/24"], &[]);
    let rules_of = |cluster: &str| rules(&config("controlplane", off, cluster), &host);
    let bridge = rules_of("");
    assert!(
        !bridge.contains("input") && bridge.contains("masquerade"),
        "{bridge}"
    );
    let none = rules_of("  networkAddon: {type: none}\n");
    assert!(none.ends_with("delete table inet machined\n"), "{none}");
}

#[test]
fn third_party_cni_gets_overlay_ports_and_no_masquerading() {
    let host = facts(&["10.0.2.15/24"], &[]);
    let none = rules(
        &config("worker", "", "  networkAddon: {type: none}\n"),
        &host,
    );
    assert!(
        none.contains("ip saddr @nodes4 udp dport { 4789,"),
        "{none}"
    );
    assert!(!none.contains("masquerade"), "{none}");
    let bridge = rules(&config("worker", "", ""), &host);
    assert!(!bridge.contains("4789"), "{bridge}");
}

#[test]
fn vrrp_is_accepted_only_from_control_planes_on_the_local_link() {
    let virtual_ip = "  virtualIP: {address: 10.0.2.100}\n";
    let host = facts(&["10.0.2.15/24"], &["10.0.2.15", "10.0.2.16"]);
    let rules = rules(&config("controlplane", "", virtual_ip), &host);
    let at = |text: &str| {
        rules
            .find(text)
            .unwrap_or_else(|| panic!("no {text} in {rules}"))
    };
    let accept_peer = at("meta l4proto 112 ip saddr 10.0.2.16 ip ttl 255 accept");
    let drop_others = at("meta l4proto 112 drop");
    // The VRRP rules come first: conntrack would treat a forged packet as a reply to this machine's
    // own advertisements.
    assert!(accept_peer < drop_others && drop_others < at("ct state established"));
    assert_eq!(rules.matches("l4proto 112").count(), 2, "{rules}");
}

fn entry() -> impl Strategy<Value = (String, u16, u16, Vec<String>)> {
    let net = prop_oneof![
        (any::<[u8; 2]>(), 0_u8..=16)
            .prop_map(|([a, b], length)| (IpAddr::from([a, b, 0, 0]), length)),
        (any::<u16>(), 0_u8..=16)
            .prop_map(|(a, length)| (IpAddr::from([a, 0, 0, 0, 0, 0, 0, 0]), length)),
    ];
    let net = net.prop_map(|(ip, length)| IpNet::new(ip, length).unwrap().trunc().to_string());
    let protocol = prop_oneof!["tcp", "udp"];
    (protocol, 1_u16.., 0_u16..100, vec(net, 0..3))
}

proptest! {
    /// For any config, the rule that accepts the machine API comes before every rule that can drop
    /// packets.
    #[test]
    fn machine_api_port_is_accepted_first_for_any_config(
        entries in vec(entry(), 0..4),
        controlplane in any::<bool>(),
        virtual_ip in any::<bool>(),
        addon in prop_oneof!["bridge", "none"],
        range in prop_oneof!["30000-32767", "1-65535", "50000", "nonsense"],
        subnets in vec(prop_oneof!["10.0.0.0/8", "0.0.0.0/0", "fd00::/8"], 0..3),
    ) {
        let mut machine = String::from("  network:\n    firewall:\n      ingress:\n");
        for (index, (protocol, first, more, nets)) in entries.iter().enumerate() {
            let last = first.saturating_add(*more);
            let nets: Vec<_> = nets.iter().map(|net| format!("\"{net}\"")).collect();
            machine.push_str(&format!(
                "        - {{name: e{index}, protocol: {protocol}, ports: [{first}-{last}], subnets: [{}]}}\n",
                nets.join(", ")
            ));
        }
        if entries.is_empty() {
            machine = String::new();
        }
        let nets: Vec<_> = subnets.iter().map(|net| format!("\"{net}\"")).collect();
        machine.push_str(&format!("  nodeAddress: {{subnets: [{}]}}\n", nets.join(", ")));
        let mut cluster = format!("  networkAddon: {{type: {addon}}}\n  apiServer: \
            {{extraArgs: [{{name: service-node-port-range, value: \"{range}\"}}]}}\n");
        if virtual_ip {
            cluster.push_str("  virtualIP: {address: 10.0.2.100}\n");
        }
        let role = if controlplane { "controlplane" } else { "worker" };
        let text = format!("apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: {role}\n  \
            hostname: n1\n{machine}cluster:\n  name: demo\n  id: 0123456789abcdef\n  \
            controlPlaneEndpoint: api.demo.example\n  kubernetesVersion: v1.33.0\n{cluster}");
        // Config validation rejects duplicate ingress entries, so those cases are skipped.
        if let Ok(bundle) = machine_config::parse_and_validate(text.as_bytes()) {
            let rules = rules(&bundle.config, &facts(&["10.0.2.15/24"], &["10.0.2.16"]));
            let said: Vec<&str> = rules.lines().map(str::trim).filter(|l| !l.starts_with('#')).collect();
            let chain = said.iter().position(|line| *line == "chain input {").unwrap();
            prop_assert_eq!(said[chain + 2], "tcp dport 50000 accept");
            let hooks = said.iter().filter(|line| line.starts_with("type filter")).count();
            prop_assert_eq!(hooks, 1, "{}", rules);
            prop_assert_eq!(rules.matches('{').count(), rules.matches('}').count());
            // The rules never refer to another program's table.
            for line in said.iter().filter(|line| line.contains("table ")) {
                prop_assert!(line.contains("table inet machined"), "{}", line);
            }
        }
    }
}

#[test]
fn node_port_range_never_exposes_kubelet_ports() {
    let ports = |first, last| format_range_excluding(first..=last, &KUBELET_PORTS);
    assert_eq!(ports(30000, 32767), "30000-32767");
    assert_eq!(
        ports(10000, 32767),
        "{ 10000-10249, 10251-10255, 10257-32767 }"
    );
    assert_eq!(ports(10250, 10251), "10251");
    assert_eq!(ports(10250, 10250), "");
    let range = "  apiServer: {extraArgs: [{name: service-node-port-range, value: 10250-10250}]}\n";
    let rules = rules(&config("controlplane", "", range), &facts(&[], &[]));
    assert!(!rules.contains("th dport"), "{rules}");
}
