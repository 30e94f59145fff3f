//! Checks the machine's addresses against the cluster's subnets, for overlaps and for mismatched
//! address families.

use std::net::IpAddr;

use super::cluster::JudgedCluster;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Kubelet, Network};

/// Checks that no machine address or endpoint is inside the pod or service subnets, because its
/// traffic would be routed into the cluster. Also checks that no machine address is the virtual IP.
pub(super) fn judge(
    network: &Network,
    kubelet: &Kubelet,
    cluster: &JudgedCluster,
    report: &mut Report<'_>,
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
    let inside = |ip: IpAddr| {
        ranges()
            .find(|(_, range)| range.contains(&ip))
            .map(|(name, range)| {
                let mut fault = Fault::new(format!("{ip} is inside {name} {range}"));
                fault.conflicts_with_pod_subnet = name == "podSubnet";
                fault.hint(format!("change the address or cluster.networking.{name}"))
            })
    };
    let moves = |ip: IpAddr| {
        let virtual_ip = cluster.virtual_ip.as_ref()?;
        (virtual_ip.address == ip).then(|| {
            Fault::new(format!(
                "{ip} is the virtual IP, which moves between machines"
            ))
            .hint("use the machine's own address; the virtual IP is added automatically to the control plane that holds it")
        })
    };
    let machine = Path::root().key("machine");
    let at = machine.key("network").key("interfaces");
    // Invalid entries are dropped, so the indexes match the document only if all entries are valid.
    if report.whole(&at) {
        for (index, interface) in network.interfaces.iter().enumerate() {
            for (position, address) in interface.addresses.iter().enumerate() {
                let ip = address.addr();
                if let Some(fault) = inside(ip).or_else(|| moves(ip)) {
                    report.value(&at.index(index).key("addresses").index(position), fault);
                }
            }
        }
    }
    let at = machine.key("network").key("nameservers");
    let nameservers = network.nameservers.iter().enumerate();
    for (index, ip) in nameservers
        .filter(|_| report.whole(&at))
        .collect::<Vec<_>>()
    {
        if let Some(fault) = inside(*ip) {
            let hint = "use an upstream DNS server; the cluster DNS is for pods and forwards to these servers";
            report.later(&at.index(index), fault.hint(hint));
        }
    }
    families(network, kubelet, cluster, report);
    if let Some(ip) = kubelet.node_ip {
        let at = machine.key("kubelet").key("nodeIP");
        let fixed = network.fixed_addresses().filter(|_| ip.is_ipv4());
        let strange = fixed.is_some_and(|fixed| !fixed.contains(&ip));
        if strange && report.whole(&machine.key("network")) {
            let fault = Fault::new(format!("{ip} is not an address of this machine"));
            report.later(&at, fault.hint("use an address from machine.network.interfaces"));
        }
        if let Some(fault) = inside(ip).or_else(|| moves(ip)) {
            report.value(&at, fault);
        } else if let [first, ..] = cluster.pod_subnets.as_slice()
            && !cluster
                .pod_subnets
                .iter()
                .any(|range| range.addr().is_ipv4() == ip.is_ipv4())
        {
            let fault = Fault::new(format!("has a different address family than podSubnet {first}"))
                .about_pod_subnet();
            report.value(&at, fault.hint("use IPv4 for both, or IPv6 for both"));
        }
    }
    let at = Path::root().key("cluster");
    let members = cluster.etcd_members.as_deref().unwrap_or_default();
    let lists = [
        (at.key("etcd").key("members"), members),
        (at.key("controlPlanes"), &cluster.control_planes),
    ];
    for (at, list) in lists {
        let list = if report.whole(&at) { list } else { &[] };
        for (index, ip) in list.iter().enumerate() {
            if let Some(fault) = inside(*ip).or_else(|| moves(*ip)) {
                report.value(&at.index(index), fault);
            }
        }
    }
    if let Some(fault) = cluster
        .endpoint
        .as_ref()
        .and_then(|endpoint| inside(endpoint.ip()?))
    {
        report.value(
            &Path::root().key("cluster").key("controlPlaneEndpoint"),
            fault,
        );
    }
}

/// Checks that the node has an address of the first pod subnet's family. Skipped with DHCP, because
/// the addresses are not known in advance.
fn families(
    network: &Network,
    kubelet: &Kubelet,
    cluster: &JudgedCluster,
    report: &mut Report<'_>,
) {
    let at = Path::root().key("machine").key("network").key("interfaces");
    let [first, ..] = cluster.pod_subnets.as_slice() else {
        return;
    };
    let dhcp = network.interfaces.iter().any(|interface| interface.dhcp);
    let mut all = network
        .interfaces
        .iter()
        .flat_map(|i| &i.addresses)
        .peekable();
    if dhcp || kubelet.node_ip.is_some() || all.peek().is_none() || !report.whole(&at) {
        return;
    }
    if !all.any(|address| address.addr().is_ipv4() == first.addr().is_ipv4()) {
        let fault =
            Fault::new(format!("no interface has an address of the same family as podSubnet {first}")).about_pod_subnet();
        report.value(&at, fault.hint("add an address of that family, or change cluster.networking"));
    }
}
