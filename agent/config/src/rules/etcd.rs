//! Validates the etcd settings: where etcd runs (on control planes, on dedicated machines or
//! externally), how it runs, and its arguments.

use std::net::{IpAddr, SocketAddr};

use super::components::args;
use super::components::known::{self, ArgNameOrValueError};
use crate::document::{ClusterSection, EtcdSection, MachineSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{Arg, Endpoint, EtcdRunAs, Role};

const MEMBER_HINT: &str = "use the IP address of a dedicated etcd machine, such as 10.0.2.21";

const CONTROL_PLANE_HINT: &str = "use the IP address of a control plane machine, such as 10.0.2.11";

const ENDPOINT_HINT: &str =
    "write the external etcd endpoint as https://host:port, for example https://10.0.2.21:2379";

/// Validates `cluster.etcd.external` and returns its endpoints, or `None` if it is not set.
pub(super) fn validate_external(
    section: &EtcdSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Vec<Endpoint>> {
    let external = section.external.as_ref()?;
    let local_etcd_fields = [
        ("members", section.members.is_empty()),
        ("runAs", section.run_as.is_none()),
        ("extraArgs", section.extra_args.is_empty()),
        ("extraVolumes", section.extra_volumes.is_empty()),
        ("serverCertSANs", section.server_cert_sans.is_empty()),
        ("peerCertSANs", section.peer_cert_sans.is_empty()),
        ("backup", section.backup.is_none()),
    ];
    for (field, unused) in local_etcd_fields {
        if !unused {
            let error = ValueError::new(
                "is not allowed: it has no effect with an external etcd, because no machine runs etcd",
            );
            report.reject_key(
                &at.key(field),
                error.with_hint("remove either this local etcd setting or cluster.etcd.external"),
            );
        }
    }
    let at = at.key("external").key("endpoints");
    if external.endpoints.is_empty() {
        report.reject_value(
            &at,
            ValueError::new("must list at least one etcd endpoint").with_hint(ENDPOINT_HINT),
        );
    }
    let mut endpoints = Vec::new();
    for (index, text) in external.endpoints.iter().enumerate() {
        match parse_endpoint(text) {
            Ok(endpoint) if endpoints.contains(&endpoint) => {
                let error = ValueError::new("the etcd endpoint is listed twice")
                    .with_hint("remove the duplicate");
                report.reject_value(&at.index(index), error);
            }
            Ok(endpoint) => endpoints.push(endpoint),
            Err(error) => report.reject_value(&at.index(index), error),
        }
    }
    Some(endpoints)
}

/// Validates and returns the addresses of the dedicated etcd machines, or `None` if there are none.
pub(super) fn validate_dedicated_etcd_addresses(
    section: &EtcdSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Vec<IpAddr>> {
    if section.members.is_empty() || section.external.is_some() {
        return None;
    }
    let at = at.key("members");
    Some(parse_machine_addresses(
        &section.members,
        &at,
        MEMBER_HINT,
        report,
    ))
}

/// Validates and returns the addresses in `cluster.controlPlanes`.
pub(super) fn validate_control_plane_addresses(
    section: &ClusterSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<IpAddr> {
    let at = at.key("controlPlanes");
    parse_machine_addresses(&section.control_planes, &at, CONTROL_PLANE_HINT, report)
}

/// Parses a list of machine addresses. Duplicates and unspecified, multicast and loopback addresses
/// are rejected.
fn parse_machine_addresses(
    texts: &[String],
    at: &DocumentPath,
    hint: &'static str,
    report: &mut ProblemReport<'_>,
) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let error = match text.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() => {
                ValueError::new(
                    "an etcd or control plane machine's address must not be an unspecified, \
                     multicast or loopback address",
                )
                .with_hint(hint)
            }
            Ok(ip) if addresses.contains(&ip) => {
                ValueError::new("the etcd or control plane machine's address is listed twice")
                    .with_hint("remove the duplicate")
            }
            Ok(ip) => {
                addresses.push(ip);
                continue;
            }
            Err(_) => ValueError::new(
                "the etcd or control plane machine's address is not a valid IP address",
            )
            .with_hint(hint),
        };
        report.reject_subtree(&at.index(index), error);
    }
    addresses
}

/// For a machine of role `etcd`, checks that the required settings are present and that no
/// Kubernetes settings are used.
pub(super) fn validate_dedicated_etcd_machine(
    machine: &MachineSection,
    cluster: &ClusterSection,
    report: &mut ProblemReport<'_>,
) {
    let root = DocumentPath::root();
    if machine.role != Role::Etcd || !report.is_path_valid(&root.key("machine").key("role")) {
        return;
    }
    let at = root.key("cluster").key("etcd");
    if cluster.etcd.external.is_some() {
        let error = ValueError::new(
            "a machine of role etcd cannot be part of a cluster with an external etcd",
        );
        report.reject_key(
            &at.key("external"),
            error.with_hint("remove cluster.etcd.external, or give the machine another role"),
        );
    } else if cluster.etcd.members.is_empty() {
        let error = ValueError::new(
            "the etcd member list is required, because dedicated etcd machines use it to find each other",
        );
        report.reject_value(
            &at.key("members"),
            error.with_hint("list the addresses of all dedicated etcd machines"),
        );
    }
    let kubelet = &machine.kubelet;
    let kubernetes_fields = [
        ("kubelet", "extraArgs", kubelet.extra_args.is_empty()),
        ("kubelet", "extraConfig", kubelet.extra_config.is_empty()),
        ("kubelet", "nodeLabels", kubelet.node_labels.is_empty()),
        (
            "kubelet",
            "nodeAnnotations",
            kubelet.node_annotations.is_empty(),
        ),
        ("kubelet", "taints", kubelet.taints.is_empty()),
        (
            "containerd",
            "registryMirrors",
            machine.containerd.registry_mirrors.is_empty(),
        ),
        (
            "containerd",
            "sandboxImage",
            machine.containerd.sandbox_image.is_empty(),
        ),
    ];
    let machine_at = root.key("machine");
    let used = kubernetes_fields.iter().filter(|(.., unused)| !unused);
    let mut used: Vec<_> = used
        .map(|(section, field, _)| machine_at.key(section).key(field))
        .collect();
    used.extend(machine.swap.as_ref().map(|_| machine_at.key("swap")));
    for at in used {
        let error = ValueError::new(
            "is not allowed: it has no effect, because a machine of role etcd does not run Kubernetes",
        );
        report.reject_key(&at, error.with_hint("remove the field"));
    }
}

/// Checks etcd's timing flags. etcd does not start if the election timeout is less than five
/// heartbeat intervals or more than 50 s. The values are in milliseconds, and default to 100
/// (heartbeat) and 1000 (election).
pub(super) fn validate_heartbeat_and_election(
    args: &[Arg],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    let flag_value = |name: &str, fallback: u64| {
        let mut args = args.iter().enumerate().rev();
        let last = args.find(|(_, arg)| arg.name == name);
        let value = last.map_or(Some(fallback), |(_, arg)| arg.value.parse().ok());
        value.map(|value| (last.map(|(index, _)| index), value))
    };
    let (Some((heartbeat_index, heartbeat)), Some((election_index, election))) = (
        flag_value("heartbeat-interval", 100),
        flag_value("election-timeout", 1000),
    ) else {
        return;
    };
    let invalid = election < heartbeat.saturating_mul(5) || election > 50_000;
    if let Some(index) = heartbeat_index.or(election_index).filter(|_| invalid) {
        let error = ValueError::new(
            "etcd would not start with this heartbeat interval and election timeout",
        );
        let hint = "election-timeout must be at least 5 times heartbeat-interval, and at most 50000 (milliseconds)";
        report.reject_value(&at.index(index).key("value"), error.with_hint(hint));
    }
}

/// Validates `listen-metrics-urls`, the addresses other than loopback at which Prometheus can
/// scrape etcd without a certificate.
pub(super) fn validate_metrics_urls(
    args: &[Arg],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    const HINT: &str =
        "write the etcd metrics URL as http://ADDRESS:PORT, for example http://0.0.0.0:2381";
    for (index, arg) in args.iter().enumerate() {
        if arg.name != "listen-metrics-urls" {
            continue;
        }
        for url in arg.value.split(',').map(str::trim) {
            let socket = |url: &str| url.trim_end_matches('/').parse::<SocketAddr>().ok();
            let error = match url.strip_prefix("http://").map(socket) {
                Some(Some(at)) if matches!(at.port(), 0 | 2379 | 2380) => ValueError::new(format!(
                    "port {} cannot be used for etcd metrics",
                    at.port()
                ))
                .with_hint(HINT),
                Some(Some(_)) => continue,
                None if url.starts_with("https://") => {
                    let hint = "for metrics with client certificates, use https://ADDRESS:2379/metrics, which etcd always serves";
                    ValueError::new("the etcd metrics URL must use http, not https").with_hint(hint)
                }
                _ => ValueError::new("is not a valid listen URL for etcd metrics").with_hint(HINT),
            };
            report.reject_value(&at.index(index).key("value"), error);
            break;
        }
    }
}

/// Rejects arguments with which the etcd in the OS image would not start.
pub(super) fn validate_known_flags(
    args: &[Arg],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for (index, arg) in args.iter().enumerate() {
        if !report.is_path_valid(&at.index(index).key("name")) {
            continue;
        }
        match known::check_etcd_arg(arg) {
            Err(ArgNameOrValueError::Name(error)) => {
                report.reject_unless_stored_config(&at.index(index).key("name"), error)
            }
            Err(ArgNameOrValueError::Value(error)) => {
                report.reject_unless_stored_config(&at.index(index).key("value"), error)
            }
            Ok(()) => {}
        }
    }
}

/// Returns whether etcd runs as a static pod or as a systemd unit. For a unit, rejects extra
/// volumes and arguments that would need quoting.
pub(super) fn validate_run_as_pod_or_unit(
    section: &EtcdSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> EtcdRunAs {
    if section.external.is_some() {
        return EtcdRunAs::Pod;
    }
    // Dedicated etcd machines have no kubelet, so they cannot run pods.
    let dedicated = !section.members.is_empty();
    if dedicated && section.run_as == Some(EtcdRunAs::Pod) {
        let error = ValueError::new(
            "cannot be pod, because dedicated etcd machines have no kubelet to run etcd as a static pod",
        );
        report.reject_value(&at.key("runAs"), error.with_hint("remove runAs"));
    }
    let run_as = if dedicated {
        EtcdRunAs::Unit
    } else {
        section.run_as.unwrap_or_default()
    };
    if run_as == EtcdRunAs::Pod {
        return run_as;
    }
    if !section.extra_volumes.is_empty() {
        let error = ValueError::new(
            "volumes have no effect if etcd runs as a systemd unit, and are not allowed",
        );
        let hint = if dedicated {
            "remove extraVolumes"
        } else {
            "remove either etcd's extraVolumes or runAs: unit"
        };
        report.reject_key(&at.key("extraVolumes"), error.with_hint(hint));
    }
    for (index, arg) in section.extra_args.iter().enumerate() {
        // Control characters are already rejected for every component.
        if args::needs_systemd_quoting(&arg.value) && !arg.value.chars().any(char::is_control) {
            let error = ValueError::new(
                "a flag value must not contain whitespace, quotes, backslashes or $ if etcd runs as a systemd unit",
            );
            let at = at.key("extraArgs").index(index).key("value");
            let hint = if dedicated {
                "remove whitespace, quotes, backslashes and $ from the etcd flag value"
            } else {
                "remove whitespace, quotes, backslashes and $ from the value, or remove runAs: unit so that etcd runs as a pod"
            };
            report.reject_value(&at, error.with_hint(hint));
        }
    }
    run_as
}

fn parse_endpoint(text: &str) -> Result<Endpoint, ValueError> {
    let Some(rest) = text.strip_prefix("https://") else {
        // Anyone who can reach etcd without authentication can read every Secret.
        return Err(ValueError::new("the etcd endpoint must use https").with_hint(ENDPOINT_HINT));
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    // The API server assumes no port for etcd, and the default port of `Endpoint` is not etcd's.
    let port = rest.rsplit_once(':').is_some_and(|(host, port)| {
        host.starts_with('[') == host.contains(':')
            && !port.is_empty()
            && port.bytes().all(|byte| byte.is_ascii_digit())
    });
    if !port {
        return Err(
            ValueError::new("the etcd endpoint must include a port").with_hint(ENDPOINT_HINT)
        );
    }
    let endpoint: Result<Endpoint, ValueError> = rest.parse();
    endpoint.map_err(|error| ValueError::new(error.message).with_hint(ENDPOINT_HINT))
}
