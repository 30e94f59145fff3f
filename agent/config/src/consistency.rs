//! Consistency checks between the configs of two machines in the same cluster.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::machine::MachineConfig;
use crate::types::{Endpoint, InterfaceSelector, KubeProxySettings, NetworkAddon, VirtualLink};

/// Returns the cluster-wide settings that differ between two configs, each as (config path, first
/// value, second value). The etcd and DNS settings are not compared if either machine is a worker.
#[must_use]
pub fn mismatched_cluster_settings(
    first: &MachineConfig,
    second: &MachineConfig,
) -> Vec<(&'static str, String, String)> {
    let both = [first, second];
    let both_hold_keys = both.iter().all(|config| config.role().holds_ca_keys());
    let rows = [
        ("cluster.name", both.map(|c| c.cluster_name().to_owned())),
        (
            "cluster.controlPlaneEndpoint",
            both.map(|c| c.control_plane_endpoint().to_string()),
        ),
        (
            "cluster.virtualIP",
            both.map(|c| join_or_none(&c.virtual_ips().collect::<Vec<_>>())),
        ),
        (
            "cluster.revokedClients",
            both.map(|c| join_or_none(c.revoked_clients())),
        ),
        (
            "cluster.networking.podSubnet",
            both.map(|c| join_or_none(c.pod_subnets())),
        ),
        (
            "cluster.networking.serviceSubnet",
            both.map(|c| join_or_none(c.service_subnets())),
        ),
        (
            "cluster.networking.dnsDomain",
            both.map(|c| c.dns_domain().to_owned()),
        ),
        // A manifest may provide DNS, and only control planes need the manifests.
        (
            "cluster.dns",
            both.map(|c| {
                if both_hold_keys {
                    c.installs_coredns().to_string()
                } else {
                    String::new()
                }
            }),
        ),
        (
            "cluster.networkAddon",
            both.map(|c| addon_name(c.network_addon()).to_owned()),
        ),
        (
            "cluster.networkAddon.tunnel",
            both.map(|c| c.pod_tunnel().as_str().to_owned()),
        ),
        (
            "cluster.proxy",
            both.map(|c| describe_proxy(c.kube_proxy())),
        ),
        (
            "cluster.etcd",
            both.map(|c| {
                if both_hold_keys {
                    describe_etcd(c)
                } else {
                    String::new()
                }
            }),
        ),
    ];
    rows.into_iter()
        .filter(|(_, [first, second])| first != second)
        .map(|(path, [first, second])| (path, first, second))
        .collect()
}

/// Returns the hostname and IP addresses that two configs share, although they must be unique in a
/// cluster.
#[must_use]
pub fn duplicate_hostname_and_ips(first: &MachineConfig, second: &MachineConfig) -> Vec<String> {
    let mut found = Vec::new();
    if first.hostname() == second.hostname() {
        found.push(format!("machine.hostname {}", first.hostname()));
    }
    let static_ips = |config: &MachineConfig| {
        let addresses = config
            .network()
            .interfaces
            .iter()
            .flat_map(|i| &i.addresses);
        let mut all: Vec<_> = addresses.map(ipnet::IpNet::addr).collect();
        all.extend(config.kubelet().node_ip);
        all.sort();
        all.dedup();
        all
    };
    let second_ips = static_ips(second);
    let both = static_ips(first)
        .into_iter()
        .filter(|ip| second_ips.contains(ip));
    found.extend(both.map(|ip| format!("the IP address {ip}")));
    found
}

/// Describes the MAC addresses and the iSCSI initiator name in a config. Two machines with the same
/// value disturb each other, or one of them lacks the NIC.
#[must_use]
pub fn hardware_identities(config: &MachineConfig) -> BTreeSet<String> {
    let interfaces = &config.network().interfaces;
    let links = interfaces
        .iter()
        .filter_map(|one| one.virtual_link.as_ref());
    let members = links.flat_map(VirtualLink::member_interfaces);
    let selectors = interfaces.iter().map(|one| &one.selector).chain(members);
    let selected = selectors.filter_map(|selector| match selector {
        InterfaceSelector::HardwareAddress(address) => Some(address),
        _ => None,
    });
    let assigned = interfaces.iter().filter_map(|one| one.mac_address.as_ref());
    let addresses = selected
        .chain(assigned)
        .map(|address| format!("the MAC address {address}"));
    // The default name contains the hostname.
    let initiator = config.hardware().iscsi_initiator.iter();
    addresses
        .chain(initiator.map(|name| format!("the iSCSI initiator name {name}")))
        .collect()
}

fn join_or_none(values: &[impl Display]) -> String {
    if values.is_empty() {
        return "none".to_owned();
    }
    let texts: Vec<_> = values.iter().map(ToString::to_string).collect();
    texts.join(",")
}

const fn addon_name(addon: &NetworkAddon) -> &'static str {
    match addon {
        NetworkAddon::Bridge => "bridge",
        NetworkAddon::None => "none",
        NetworkAddon::Manifests(_) => "manifests",
    }
}

// The mode must match: each node sets up what its mode needs, and removes kube-proxy's rules if
// kube-proxy is off.
fn describe_proxy(proxy: &KubeProxySettings) -> String {
    if proxy.enabled {
        proxy.mode.to_string()
    } else {
        "off".to_owned()
    }
}

// Omits the member list, which grows with the cluster. Only the place where etcd runs must match.
fn describe_etcd(config: &MachineConfig) -> String {
    match (
        config.external_etcd_endpoints(),
        config.dedicated_etcd_addresses(),
    ) {
        (Some(endpoints), _) => {
            let urls: Vec<_> = endpoints.iter().map(Endpoint::url).collect();
            format!("external etcd at {}", urls.join(","))
        }
        (None, Some(_)) => "on dedicated etcd machines".to_owned(),
        (None, None) => "stacked etcd on the control plane machines".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{duplicate_hostname_and_ips, mismatched_cluster_settings};
    use crate::machine::MachineConfig;

    fn config(role: &str, cluster: &str) -> MachineConfig {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: {role}, hostname: n1}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
             kubernetesVersion: v1.33.0\n{cluster}"
        );
        crate::parse_and_validate(text.as_bytes()).unwrap().config
    }

    #[test]
    fn detects_duplicate_hostnames_and_ip_addresses() {
        let machine = |name: &str, network: &str| {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\n\
                 machine: {{role: worker, hostname: {name}, {network}}}\n\
                 cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
                 kubernetesVersion: v1.33.0\n"
            );
            crate::parse_and_validate(text.as_bytes()).unwrap().config
        };
        let at =
            |ip: &str| format!("network: {{interfaces: [{{name: eth0, addresses: [{ip}/24]}}]}}");
        let one = machine("w1", &at("10.0.0.21"));
        assert_eq!(
            duplicate_hostname_and_ips(&one, &machine("w2", &at("10.0.0.22"))),
            [""; 0]
        );
        let node = "kubelet: {nodeIP: 10.0.0.21}";
        assert_eq!(
            duplicate_hostname_and_ips(&one, &machine("w2", node)),
            ["the IP address 10.0.0.21"]
        );
        assert_eq!(duplicate_hostname_and_ips(&one, &one).len(), 2);
    }

    #[test]
    fn detects_cluster_settings_that_differ_between_machines() {
        let plain = config("controlplane", "");
        assert_eq!(
            mismatched_cluster_settings(&plain, &config("worker", "")),
            []
        );
        let subnets = "  networking: {serviceSubnet: 172.30.0.0/16}\n";
        let mismatches = mismatched_cluster_settings(&plain, &config("worker", subnets));
        let services = ("10.96.0.0/12".to_owned(), "172.30.0.0/16".to_owned());
        let expected = ("cluster.networking.serviceSubnet", services.0, services.1);
        assert_eq!(mismatches, [expected]);
        let dedicated_etcd = "  etcd: {members: [10.0.2.21]}\n";
        assert_eq!(
            mismatched_cluster_settings(&plain, &config("worker", dedicated_etcd)),
            []
        );
        let no_dns = "  dns: false\n";
        assert_eq!(
            mismatched_cluster_settings(&plain, &config("worker", no_dns)),
            []
        );
        let mismatches = mismatched_cluster_settings(&plain, &config("controlplane", no_dns));
        assert_eq!(mismatches[0].0, "cluster.dns");
        let mismatches =
            mismatched_cluster_settings(&plain, &config("controlplane", dedicated_etcd));
        assert_eq!(mismatches[0].0, "cluster.etcd");
        // Adding a machine to the etcd member list is not a mismatch.
        let grown = "  etcd: {members: [10.0.2.21, 10.0.2.22]}\n";
        let both = [dedicated_etcd, grown].map(|etcd| config("controlplane", etcd));
        assert_eq!(mismatched_cluster_settings(&both[0], &both[1]), []);
    }
}
