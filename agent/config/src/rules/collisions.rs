//! Checks the machine's addresses against the cluster's subnets, for overlaps and for mismatched
//! address families.

use std::net::IpAddr;

use super::cluster::ValidatedCluster;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{KubeletSettings, NetworkSettings};

/// Checks that no machine address or endpoint is inside the pod or service subnets, because its
/// traffic would be routed into the cluster. Also checks that no machine address is the virtual IP.
pub(super) fn reject_subnet_and_virtual_ip_overlaps(
    network: &NetworkSettings,
    kubelet: &KubeletSettings,
    cluster: &ValidatedCluster,
    report: &mut ProblemReport<'_>,
) {
    let ranges = || {
        let pods = cluster.pod_subnets.iter().map(|range| ("podSubnet", range));
        pods.chain(
            cluster
                .service_subnets
                .iter()
                .map(|range| ("serviceSubnet", range)),
        )
    };
    let subnet_conflict = |ip: IpAddr| {
        ranges()
            .find(|(_, range)| range.contains(&ip))
            .map(|(name, range)| {
                let mut error = ValueError::new(format!(
                    "{ip} is inside {name} {range}, so its traffic would be routed into the cluster"
                ));
                error.conflicts_with_pod_subnet = name == "podSubnet";
                error.with_hint(format!(
                    "change the conflicting address or the subnet in cluster.networking.{name}"
                ))
            })
    };
    let vip_conflict = |ip: IpAddr| {
        let virtual_ip = cluster.virtual_ip.as_ref()?;
        (virtual_ip.address == ip).then(|| {
            ValueError::new(format!(
                "{ip} is the virtual IP, which moves between machines and cannot be a machine's \
                 own address"
            ))
            .with_hint(
                "use the machine's own address; the virtual IP is added automatically to the \
                 control plane that holds it",
            )
        })
    };
    let machine = DocumentPath::root().key("machine");
    let at = machine.key("network").key("interfaces");
    // Invalid entries are dropped, so the indexes match the document only if all entries are valid.
    if report.is_subtree_valid(&at) {
        for (index, interface) in network.interfaces.iter().enumerate() {
            for (position, address) in interface.addresses.iter().enumerate() {
                let ip = address.addr();
                if let Some(error) = subnet_conflict(ip).or_else(|| vip_conflict(ip)) {
                    report.reject_value(&at.index(index).key("addresses").index(position), error);
                }
            }
        }
    }
    let at = machine.key("network").key("nameservers");
    let nameservers = network.nameservers.iter().enumerate();
    for (index, ip) in nameservers
        .filter(|_| report.is_subtree_valid(&at))
        .collect::<Vec<_>>()
    {
        if let Some(error) = subnet_conflict(*ip) {
            let hint = "use an upstream DNS server; the cluster DNS is for pods and forwards to these servers";
            report.reject_unless_stored_config(&at.index(index), error.with_hint(hint));
        }
    }
    check_address_family(network, kubelet, cluster, report);
    if let Some(ip) = kubelet.node_ip {
        let at = machine.key("kubelet").key("nodeIP");
        let fixed = network
            .static_addresses_if_no_dhcp()
            .filter(|_| ip.is_ipv4());
        let is_foreign = fixed.is_some_and(|fixed| !fixed.contains(&ip));
        if is_foreign && report.is_subtree_valid(&machine.key("network")) {
            let error = ValueError::new(format!(
                "the node IP {ip} is not one of this machine's static addresses"
            ));
            report.reject_unless_stored_config(
                &at,
                error.with_hint("use an address from machine.network.interfaces"),
            );
        }
        if let Some(error) = subnet_conflict(ip).or_else(|| vip_conflict(ip)) {
            report.reject_value(&at, error);
        } else if let [first, ..] = cluster.pod_subnets.as_slice()
            && !cluster
                .pod_subnets
                .iter()
                .any(|range| range.addr().is_ipv4() == ip.is_ipv4())
        {
            let error = ValueError::new(format!(
                "the node IP has a different address family than podSubnet {first}"
            ))
            .with_pod_subnet_conflict();
            report.reject_value(
                &at,
                error.with_hint("use IPv4 for both nodeIP and podSubnet, or IPv6 for both"),
            );
        }
    }
    let at = DocumentPath::root().key("cluster");
    let members = cluster.etcd_members.as_deref().unwrap_or_default();
    let lists = [
        (at.key("etcd").key("members"), members),
        (at.key("controlPlanes"), &cluster.control_planes),
    ];
    for (at, list) in lists {
        let list = if report.is_subtree_valid(&at) {
            list
        } else {
            &[]
        };
        for (index, ip) in list.iter().enumerate() {
            if let Some(error) = subnet_conflict(*ip).or_else(|| vip_conflict(*ip)) {
                report.reject_value(&at.index(index), error);
            }
        }
    }
    if let Some(error) = cluster
        .endpoint
        .as_ref()
        .and_then(|endpoint| subnet_conflict(endpoint.ip()?))
    {
        report.reject_value(
            &DocumentPath::root()
                .key("cluster")
                .key("controlPlaneEndpoint"),
            error,
        );
    }
}

/// Checks that the node has an address of the first pod subnet's family. Skipped with DHCP, because
/// the addresses are not known in advance.
fn check_address_family(
    network: &NetworkSettings,
    kubelet: &KubeletSettings,
    cluster: &ValidatedCluster,
    report: &mut ProblemReport<'_>,
) {
    let at = DocumentPath::root()
        .key("machine")
        .key("network")
        .key("interfaces");
    let [first, ..] = cluster.pod_subnets.as_slice() else {
        return;
    };
    let dhcp = network.interfaces.iter().any(|interface| interface.dhcp);
    let mut all = network
        .interfaces
        .iter()
        .flat_map(|i| &i.addresses)
        .peekable();
    if dhcp || kubelet.node_ip.is_some() || all.peek().is_none() || !report.is_subtree_valid(&at) {
        return;
    }
    if !all.any(|address| address.addr().is_ipv4() == first.addr().is_ipv4()) {
        let error = ValueError::new(format!(
            "no interface has an address of the same family as podSubnet {first}"
        ))
        .with_pod_subnet_conflict();
        report.reject_value(
            &at,
            error.with_hint(
                "add an address of that family (IPv4 or IPv6) to an interface, or change \
                 cluster.networking",
            ),
        );
    }
}
