//! Tests the planner's firewall rules on real nftables, with network namespaces as machines.

mod real;

use machine_plan::facts::HostFacts;
use machine_plan::render;

use crate::testing::space::NetNamespace;

/// Renders the firewall rules of a machine with this role, whose node subnet is the subnet of its
/// own link.
fn rules(role: &str, machine: &str, cluster: &str) -> String {
    rules_with_machines(&[], &[], role, machine, cluster)
}

/// Like `rules`, but with the addresses of other control planes and of other Nodes.
fn rules_with_machines(
    control_planes: &[&str],
    peers: &[&str],
    role: &str,
    machine: &str,
    cluster: &str,
) -> String {
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: {role}\n  hostname: n1\n{machine}\
         cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
         kubernetesVersion: v1.33.0\n  networking:\n    podSubnet: 10.244.0.0/16,fd44::/56\n    \
         serviceSubnet: 10.96.0.0/16,fd96::/112\n{cluster}"
    );
    let read = machine_config::parse_and_validate(text.as_bytes());
    let config = read.unwrap_or_else(|problems| panic!("{problems}")).config;
    let facts = HostFacts {
        subnets: ["10.9.0.0/24", "fd09::/64"]
            .map(|net| net.parse().unwrap())
            .into(),
        control_planes: control_planes
            .iter()
            .map(|ip| ip.parse().unwrap())
            .collect(),
        peer_addresses: peers.iter().map(|ip| ip.parse().unwrap()).collect(),
        ..HostFacts::with_node_ip("10.9.0.1".parse().unwrap())
    };
    render::firewall_rules(&config, &facts)
        .content
        .expose()
        .to_owned()
}

#[test]
fn threat_model_doc_lists_the_open_ports_of_each_role() {
    let mut table = "| role | to everybody | to node subnets |\n|---|---|---|\n".to_owned();
    let members = "  etcd:\n    members: [10.9.0.1]\n";
    for (role, cluster) in [("controlplane", ""), ("worker", ""), ("etcd", members)] {
        let rules = rules(role, "", cluster);
        let (mut everybody, mut nodes) = (Vec::new(), Vec::new());
        let accepted = rules
            .lines()
            .filter_map(|rule| rule.strip_suffix(" accept"));
        for (from, ports) in accepted.filter_map(|rule| rule.split_once(" dport ")) {
            let protocol = match from.rsplit(' ').next().unwrap() {
                "th" => "tcp and udp",
                protocol => protocol,
            };
            let open = format!("{protocol} {}", ports.trim_matches(['{', ' ', '}']));
            let to = if from.contains("@nodes") {
                &mut nodes
            } else {
                &mut everybody
            };
            if !to.contains(&open) {
                to.push(open);
            }
        }
        let (everybody, nodes) = (everybody.join("; "), nodes.join("; "));
        table.push_str(&format!("| `{role}` | {everybody} | {nodes} |\n"));
    }
    crate::testing::assert_docs_section("threat-model.md", "ports", &table);
}
