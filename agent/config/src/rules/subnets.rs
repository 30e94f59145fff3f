//! Validates the cluster's pod and service subnets.

use ipnet::IpNet;

use super::network::parse_cidr;
use crate::document::NetworkingSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{Arg, KubernetesVersion, check_dns_subdomain};

/// Validates and returns the pod subnets and the service subnets. A service subnet may be inside a
/// pod subnet only with the built-in network, which uses the controller manager's allocations.
/// Other networks would assign service addresses to pods.
pub(super) fn validate_pod_and_service_subnets(
    section: &NetworkingSection,
    manager_args: &[Arg],
    built_in: bool,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> (Vec<IpNet>, Vec<IpNet>) {
    let (pods_at, services_at) = (at.key("podSubnet"), at.key("serviceSubnet"));
    let pods = parse_subnets(&section.pod_subnet, &pods_at, report);
    let services = parse_subnets(&section.service_subnet, &services_at, report);
    if let Err(error) = check_dns_subdomain(&section.dns_domain) {
        report.reject_value(&at.key("dnsDomain"), error);
    }
    for range in &services {
        if let Err(error) = check_service_subnet_size(range) {
            report.reject_value(&services_at, error);
        }
    }
    let family_flags_allowed =
        version.is_none_or(|version| version.is_at_least_minor(FAMILY_MASK_FLAGS_SINCE));
    if let Err(error) = check_mask_flags(&pods, family_flags_allowed, manager_args) {
        report.reject_unless_stored_config(&pods_at, error);
    }
    for range in &pods {
        if let Err(error) =
            check_pod_subnet_size(range, pods.len() > 1, family_flags_allowed, manager_args)
        {
            report.reject_value(&pods_at, error);
        }
    }
    if !report.is_path_valid(&pods_at) || !report.is_path_valid(&services_at) {
        return (pods, services);
    }
    for pod in &pods {
        let may_nest = |service: &IpNet| built_in && service.prefix_len() > pod.prefix_len();
        let conflicts = |service: &&IpNet| {
            service.contains(pod) || (pod.contains(*service) && !may_nest(service))
        };
        if let Some(service) = services.iter().find(conflicts) {
            let error = ValueError::new(format!(
                "the pod subnet {pod} overlaps serviceSubnet {service}"
            ));
            report.reject_value(
                &pods_at,
                error.with_hint("choose pod and service subnets that do not overlap"),
            );
        }
    }
    let families = |ranges: &[IpNet]| -> Vec<bool> {
        ranges.iter().map(|range| range.addr().is_ipv4()).collect()
    };
    if families(&pods) != families(&services) {
        let error = ValueError::new("must have the same address families as podSubnet")
            .with_pod_subnet_conflict();
        report.reject_value(
            &services_at,
            error.with_hint(
                "list the same address families in the same order in podSubnet and serviceSubnet",
            ),
        );
    }
    (pods, services)
}

/// Parses one CIDR range, or two comma-separated ranges of different address families.
fn parse_subnets(text: &str, at: &DocumentPath, report: &mut ProblemReport<'_>) -> Vec<IpNet> {
    let mut ranges: Vec<IpNet> = Vec::new();
    for part in text.split(',') {
        match parse_cidr(part.trim()) {
            Ok(range) if is_reserved_range(&range) => {
                let error = ValueError::new(format!(
                    "{range} is a loopback, link-local or multicast range, which cannot be used for pods or services"
                ));
                report.reject_subtree(
                    at,
                    error.with_hint("use a range such as 10.244.0.0/16 or fd00:10:244::/56"),
                );
                return Vec::new();
            }
            Ok(range) => ranges.push(range),
            Err(error) => {
                report.reject_subtree(at, error);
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
        let error =
            ValueError::new("has more than one pod or service subnet of the same address family");
        report.reject_subtree(
            at,
            error
                .with_hint("use one CIDR range, or an IPv4 and an IPv6 range separated by a comma"),
        );
        return Vec::new();
    }
    ranges
}

/// Whether a range is loopback, link-local or multicast.
fn is_reserved_range(range: &IpNet) -> bool {
    let ip = range.addr();
    let link_local = match ip {
        std::net::IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        std::net::IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    ip.is_loopback() || ip.is_multicast() || link_local
}

/// Checks a service subnet's size. The API server's allocator supports at most 20 host bits, and
/// the cluster DNS uses the tenth address.
fn check_service_subnet_size(range: &IpNet) -> Result<(), ValueError> {
    let bits = range.max_prefix_len() - range.prefix_len();
    let (min_prefix, max_prefix) = (range.max_prefix_len() - 20, range.max_prefix_len() - 4);
    let hint =
        format!("use a prefix length from /{min_prefix} to /{max_prefix} for the service subnet");
    if bits > 20 {
        return Err(ValueError::new(format!(
            "the service subnet {range} has more than 20 host bits, which is the API server's limit"
        ))
        .with_hint(hint));
    }
    if bits < 4 {
        return Err(ValueError::new(format!(
            "the service subnet {range} has fewer than 16 addresses, which is the minimum"
        ))
        .with_hint(hint));
    }
    Ok(())
}

/// The first Kubernetes minor version whose controller manager accepts the per-family mask flags in
/// a single-stack cluster.
const FAMILY_MASK_FLAGS_SINCE: u16 = 23;

/// The controller manager flag for the size of each node's pod subnet. The next two flags set it
/// per address family.
const MASK_FLAG: &str = "node-cidr-mask-size";
const MASK_FLAG_IPV4: &str = "node-cidr-mask-size-ipv4";
const MASK_FLAG_IPV6: &str = "node-cidr-mask-size-ipv6";

/// Checks the mask flags of a single-stack cluster. The controller manager exits if it gets the
/// other family's flag, or both the general and the per-family flag.
fn check_mask_flags(
    pods: &[IpNet],
    family_flags_allowed: bool,
    manager_args: &[Arg],
) -> Result<(), ValueError> {
    let [range] = pods else {
        return Ok(());
    };
    let configured = |name: &str| manager_args.iter().any(|arg| arg.name == name);
    let (own, other) = match range {
        IpNet::V4(_) => (MASK_FLAG_IPV4, MASK_FLAG_IPV6),
        IpNet::V6(_) => (MASK_FLAG_IPV6, MASK_FLAG_IPV4),
    };
    let invalid_flag = match (configured(own), configured(other)) {
        (_, true) => other,
        (true, false) if !family_flags_allowed || configured(MASK_FLAG) => own,
        _ => return Ok(()),
    };
    let error = ValueError::new(format!(
        "the cluster is single-stack, so the controller manager would not start with {invalid_flag}"
    ));
    Err(error.with_hint(format!(
        "set only {MASK_FLAG} in controllerManager.extraArgs"
    )))
}

/// Checks that a pod subnet divides into 1 to 2^16 node subnets. By default, each node gets a /24
/// (IPv4) or a /64 (IPv6).
fn check_pod_subnet_size(
    range: &IpNet,
    dual: bool,
    family_flags_allowed: bool,
    manager_args: &[Arg],
) -> Result<(), ValueError> {
    let (family_flag, default) = match range {
        IpNet::V4(_) => (MASK_FLAG_IPV4, 24),
        IpNet::V6(_) => (MASK_FLAG_IPV6, 64),
    };
    let configured = |name: &str| manager_args.iter().any(|arg| arg.name == name);
    let flag = if dual || (family_flags_allowed && configured(family_flag)) {
        family_flag
    } else {
        MASK_FLAG
    };
    // In a dual-stack cluster, the controller manager exits if it gets the general mask flag.
    if dual && configured(MASK_FLAG) {
        let error = ValueError::new(format!(
            "the cluster is dual-stack, but {MASK_FLAG} is only for single-stack clusters"
        ));
        return Err(error.with_hint(format!("use {MASK_FLAG_IPV4} and {MASK_FLAG_IPV6} instead")));
    }
    let configured = manager_args.iter().rev().find(|arg| arg.name == flag);
    let configured = configured.and_then(|arg| arg.value.parse().ok());
    let node_prefix = configured
        .filter(|node_prefix| *node_prefix <= range.max_prefix_len())
        .unwrap_or(default);
    if range.prefix_len() > node_prefix {
        let error = ValueError::new(format!(
            "the pod subnet {range} is smaller than the /{node_prefix} that each node gets"
        ));
        return Err(error.with_hint(format!(
            "use a larger pod subnet, or set {flag} in controllerManager.extraArgs"
        )));
    }
    if node_prefix - range.prefix_len() > 16 {
        let error = ValueError::new(format!(
            "the pod subnet {range} has more than 65536 node subnets of size /{node_prefix}, which the controller manager does not support"
        ));
        return Err(error.with_hint(format!(
            "use a prefix length of /{} or longer for the pod subnet",
            node_prefix.saturating_sub(16)
        )));
    }
    Ok(())
}
