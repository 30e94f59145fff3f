//! Chooses the node IPs from a machine's addresses.

use std::net::IpAddr;

use machine_config::MachineConfig;

use crate::facts::HostFacts;

/// Returns the node's primary IP: `machine.kubelet.nodeIP` if it is set; otherwise the first
/// address within `machine.nodeAddress.subnets`, in subnet order; and without subnets, the first
/// address of the pod network's IP family. Returns `None` if the machine does not have such an
/// address yet.
#[must_use]
pub fn choose_node_ip(config: &MachineConfig, addresses: &[IpAddr]) -> Option<IpAddr> {
    if let Some(fixed) = config.kubelet().node_ip {
        return addresses.contains(&fixed).then_some(fixed);
    }
    let subnets = config.node_ip_subnets();
    if subnets.is_empty() {
        let v4 = config
            .pod_subnets()
            .first()
            .is_none_or(|net| net.addr().is_ipv4());
        return addresses.iter().copied().find(|ip| ip.is_ipv4() == v4);
    }
    let within = |net: &machine_config::Cidr| addresses.iter().copied().find(|ip| net.contains(ip));
    subnets.iter().find_map(within)
}

/// Returns the node's address in the other IP family, for dual stack. The configured subnets
/// decide, as for the primary IP. Without them, an address on the primary IP's link is preferred,
/// so that both families use the same path.
#[must_use]
pub fn choose_dual_stack_ip(config: &MachineConfig, facts: &HostFacts) -> Option<IpAddr> {
    let is_other_family = |ip: &IpAddr| ip.is_ipv4() != facts.node_ip.is_ipv4();
    let all = || facts.addresses.iter().copied();
    let usable = || all().filter(|ip| is_other_family(ip) && !is_link_local_or_loopback(*ip));
    let within = |net: &machine_config::Cidr| usable().find(|ip| net.contains(ip));
    let configured = config.node_ip_subnets().iter();
    let mut configured = configured
        .filter(|net| is_other_family(&net.addr()))
        .peekable();
    if configured.peek().is_some() {
        return configured.find_map(within);
    }
    let on_same_link = facts.subnets.iter().find_map(within);
    on_same_link.or_else(|| usable().next())
}

/// Whether the address is link-local or loopback. Link-local addresses need a zone ID, which
/// neither the kubelet nor a peer can use.
fn is_link_local_or_loopback(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_loopback(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.is_loopback(),
    }
}

/// Whether another machine could have `address` as its node IP.
pub(crate) fn is_routable_unicast(address: &IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second_ip_for(machine: &str) -> Option<String> {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine:\n  role: worker\n  hostname: n1\n{machine}\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  \
             controlPlaneEndpoint: api.demo.example\n  kubernetesVersion: v1.33.0\n"
        );
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let addresses = ["fe80::1", "2001:db8::1", "10.0.0.1", "fd00::1", "10.0.0.2"];
        let facts = HostFacts {
            addresses: addresses.map(|ip| ip.parse().unwrap()).into(),
            subnets: ["10.0.0.0/24", "fd00::/64"]
                .map(|net| net.parse().unwrap())
                .into(),
            ..HostFacts::with_node_ip("10.0.0.1".parse().unwrap())
        };
        choose_dual_stack_ip(&config, &facts).map(|ip| ip.to_string())
    }

    #[test]
    fn second_node_ip_comes_from_the_same_link_or_the_configured_subnet() {
        assert_eq!(second_ip_for("").as_deref(), Some("fd00::1"));
        let with_subnets = |nets| second_ip_for(&format!("  nodeAddress: {{subnets: [{nets}]}}\n"));
        assert_eq!(with_subnets("10.0.0.0/24").as_deref(), Some("fd00::1"));
        let both = with_subnets("10.0.0.0/24, \"2001:db8::/64\"");
        assert_eq!(both.as_deref(), Some("2001:db8::1"));
        // The machine has no address in that subnet yet. No second address is better than one that
        // other nodes may not reach.
        assert_eq!(with_subnets("10.0.0.0/24, \"fd77::/64\""), None);
    }
}
