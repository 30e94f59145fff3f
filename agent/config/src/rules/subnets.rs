//! Validates the cluster's pod and service subnets.

use ipnet::IpNet;

use super::network::parse_range;
use crate::document::NetworkingSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Arg, KubernetesVersion, check_subdomain};

/// Validates and returns the pod subnets and the service subnets. A service subnet may be inside a
/// pod subnet only with the built-in network, which uses the controller manager's allocations.
/// Other networks would assign service addresses to pods.
pub(super) fn judge(
    section: &NetworkingSection,
    manager_args: &[Arg],
    built_in: bool,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> (Vec<IpNet>, Vec<IpNet>) {
    let (pods_at, services_at) = (at.key("podSubnet"), at.key("serviceSubnet"));
    let pods = stack(&section.pod_subnet, &pods_at, report);
    let services = stack(&section.service_subnet, &services_at, report);
    if let Err(fault) = check_subdomain(&section.dns_domain) {
        report.value(&at.key("dnsDomain"), fault);
    }
    for range in &services {
        if let Err(fault) = service_size(range) {
            report.value(&services_at, fault);
        }
    }
    let either = version.is_none_or(|version| version.at_least(EITHER_MASK));
    if let Err(fault) = masks(&pods, either, manager_args) {
        report.later(&pods_at, fault);
    }
    for range in &pods {
        if let Err(fault) = pod_size(range, pods.len() > 1, either, manager_args) {
            report.value(&pods_at, fault);
        }
    }
    if !report.sound(&pods_at) || !report.sound(&services_at) {
        return (pods, services);
    }
    for pod in &pods {
        let left = |service: &IpNet| built_in && service.prefix_len() > pod.prefix_len();
        let clash =
            |service: &&IpNet| service.contains(pod) || (pod.contains(*service) && !left(service));
        if let Some(service) = services.iter().find(clash) {
            let fault = Fault::new(format!("the pod subnet {pod} overlaps serviceSubnet {service}"));
            report.value(&pods_at, fault.hint("choose subnets that do not overlap"));
        }
    }
    let families = |ranges: &[IpNet]| -> Vec<bool> {
        ranges.iter().map(|range| range.addr().is_ipv4()).collect()
    };
    if families(&pods) != families(&services) {
        let fault = Fault::new("must have the same address families as podSubnet").about_pod_subnet();
        report.value(
            &services_at,
            fault.hint("list the same address families in the same order"),
        );
    }
    (pods, services)
}

/// Parses one CIDR range, or two comma-separated ranges of different address families.
fn stack(text: &str, at: &Path, report: &mut Report<'_>) -> Vec<IpNet> {
    let mut ranges: Vec<IpNet> = Vec::new();
    for part in text.split(',') {
        match parse_range(part.trim()) {
            Ok(range) if nobodys(&range) => {
                let fault = Fault::new(format!("{range} is a loopback, link-local or multicast range"));
                report.wrong(
                    at,
                    fault.hint("use a range such as 10.244.0.0/16 or fd00:10:244::/56"),
                );
                return Vec::new();
            }
            Ok(range) => ranges.push(range),
            Err(fault) => {
                report.wrong(at, fault);
                return Vec::new();
            }
        }
    }
    let dual = match ranges.as_slice() {
        [_] => true,
        [first, second] => first.addr().is_ipv4() != second.addr().is_ipv4(),
        _ => false,
    };
    if !dual {
        let fault = Fault::new("has more than one range of the same address family");
        report.wrong(
            at,
            fault.hint("use one range, or an IPv4 and an IPv6 range separated by a comma"),
        );
        return Vec::new();
    }
    ranges
}

/// Whether a range is loopback, link-local or multicast.
fn nobodys(range: &IpNet) -> bool {
    let ip = range.addr();
    let link_local = match ip {
        std::net::IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        std::net::IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    ip.is_loopback() || ip.is_multicast() || link_local
}

/// Checks a service subnet's size. The API server's allocator supports at most 20 host bits, and
/// the cluster DNS uses the tenth address.
fn service_size(range: &IpNet) -> Result<(), Fault> {
    let bits = range.max_prefix_len() - range.prefix_len();
    let (least, most) = (range.max_prefix_len() - 20, range.max_prefix_len() - 4);
    let hint = format!("use a prefix length from /{least} to /{most}");
    if bits > 20 {
        return Err(Fault::new(format!("the service subnet {range} has more than 20 host bits")).hint(hint));
    }
    if bits < 4 {
        return Err(Fault::new(format!("the service subnet {range} has fewer than 16 addresses")).hint(hint));
    }
    Ok(())
}

/// The first Kubernetes minor version whose controller manager accepts the per-family mask flags in
/// a single-stack cluster.
const EITHER_MASK: u16 = 23;

/// The controller manager flag for the size of each node's pod subnet. The next two flags set it
/// per address family.
const MASK: &str = "node-cidr-mask-size";
const MASK_4: &str = "node-cidr-mask-size-ipv4";
const MASK_6: &str = "node-cidr-mask-size-ipv6";

/// Checks the mask flags of a single-stack cluster. The controller manager exits if it gets the
/// other family's flag, or both the general and the per-family flag.
fn masks(pods: &[IpNet], either: bool, manager_args: &[Arg]) -> Result<(), Fault> {
    let [range] = pods else {
        return Ok(());
    };
    let said = |name: &str| manager_args.iter().any(|arg| arg.name == name);
    let (own, other) = match range {
        IpNet::V4(_) => (MASK_4, MASK_6),
        IpNet::V6(_) => (MASK_6, MASK_4),
    };
    let wrong = match (said(own), said(other)) {
        (_, true) => other,
        (true, false) if !either || said(MASK) => own,
        _ => return Ok(()),
    };
    let fault = Fault::new(format!(
        "the cluster is single-stack, so the controller manager would not start with {wrong}"
    ));
    Err(fault.hint(format!("set only {MASK} in controllerManager.extraArgs")))
}

/// Checks that a pod subnet divides into 1 to 2^16 node subnets. By default, each node gets a /24
/// (IPv4) or a /64 (IPv6).
fn pod_size(range: &IpNet, dual: bool, either: bool, manager_args: &[Arg]) -> Result<(), Fault> {
    let (of_family, default) = match range {
        IpNet::V4(_) => (MASK_4, 24),
        IpNet::V6(_) => (MASK_6, 64),
    };
    let said = |name: &str| manager_args.iter().any(|arg| arg.name == name);
    let flag = if dual || (either && said(of_family)) {
        of_family
    } else {
        MASK
    };
    // In a dual-stack cluster, the controller manager exits if it gets the general mask flag.
    if dual && said(MASK) {
        let fault = Fault::new(format!("the cluster is dual-stack, but {MASK} is only for single-stack clusters"));
        return Err(fault.hint(format!("use {MASK_4} and {MASK_6} instead")));
    }
    let said = manager_args.iter().rev().find(|arg| arg.name == flag);
    let said = said.and_then(|arg| arg.value.parse().ok());
    let node = said
        .filter(|node| *node <= range.max_prefix_len())
        .unwrap_or(default);
    if range.prefix_len() > node {
        let fault = Fault::new(format!(
            "the pod subnet {range} is smaller than the /{node} that each node gets"
        ));
        return Err(fault.hint(format!(
            "use a larger range, or set {flag} in controllerManager.extraArgs"
        )));
    }
    if node - range.prefix_len() > 16 {
        let fault = Fault::new(format!("the pod subnet {range} has more than 65536 node subnets of size /{node}"));
        return Err(fault.hint(format!("use a prefix length of /{} or longer", node.saturating_sub(16))));
    }
    Ok(())
}
