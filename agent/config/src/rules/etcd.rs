//! Validates the etcd settings: where etcd runs (on control planes, on dedicated machines or
//! externally), how it runs, and its arguments.

use std::net::{IpAddr, SocketAddr};

use super::args;
use super::known::{self, Wrong};
use crate::document::{ClusterSection, EtcdSection, MachineSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Arg, Endpoint, EtcdRunAs, Role};

const ADDRESS: &str = "use the IP address of a dedicated etcd machine, such as 10.0.2.21";

const CONTROL_PLANE: &str = "use the IP address of a control plane machine, such as 10.0.2.11";

const SHAPE: &str = "write the URL as https://host:port, for example https://10.0.2.21:2379";

/// Validates `cluster.etcd.external` and returns its endpoints, or `None` if it is not set.
pub(super) fn external(
    section: &EtcdSection,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Vec<Endpoint>> {
    let external = section.external.as_ref()?;
    let meant_for_members = [
        ("members", section.members.is_empty()),
        ("runAs", section.run_as.is_none()),
        ("extraArgs", section.extra_args.is_empty()),
        ("extraVolumes", section.extra_volumes.is_empty()),
        ("serverCertSANs", section.server_cert_sans.is_empty()),
        ("peerCertSANs", section.peer_cert_sans.is_empty()),
        ("backup", section.backup.is_none()),
    ];
    for (field, unused) in meant_for_members {
        if !unused {
            let fault = Fault::new("has no effect with an external etcd, because no machine runs etcd");
            report.key(&at.key(field), fault.hint("remove this field or cluster.etcd.external"));
        }
    }
    let at = at.key("external").key("endpoints");
    if external.endpoints.is_empty() {
        report.value(&at, Fault::new("must list at least one etcd endpoint").hint(SHAPE));
    }
    let mut endpoints = Vec::new();
    for (index, text) in external.endpoints.iter().enumerate() {
        match endpoint(text) {
            Ok(endpoint) if endpoints.contains(&endpoint) => {
                let fault = Fault::new("the endpoint is listed twice").hint("remove the duplicate");
                report.value(&at.index(index), fault);
            }
            Ok(endpoint) => endpoints.push(endpoint),
            Err(fault) => report.value(&at.index(index), fault),
        }
    }
    Some(endpoints)
}

/// Validates and returns the addresses of the dedicated etcd machines, or `None` if there are none.
pub(super) fn members(
    section: &EtcdSection,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Vec<IpAddr>> {
    if section.members.is_empty() || section.external.is_some() {
        return None;
    }
    let at = at.key("members");
    Some(addresses(&section.members, &at, ADDRESS, report))
}

/// Validates and returns the addresses in `cluster.controlPlanes`.
pub(super) fn control_planes(
    section: &ClusterSection,
    at: &Path,
    report: &mut Report<'_>,
) -> Vec<IpAddr> {
    let at = at.key("controlPlanes");
    addresses(&section.control_planes, &at, CONTROL_PLANE, report)
}

/// Parses a list of machine addresses. Duplicates and unspecified, multicast and loopback addresses
/// are rejected.
fn addresses(
    texts: &[String],
    at: &Path,
    hint: &'static str,
    report: &mut Report<'_>,
) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let fault = match text.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() => {
                Fault::new("must not be an unspecified, multicast or loopback address").hint(hint)
            }
            Ok(ip) if addresses.contains(&ip) => {
                Fault::new("the address is listed twice").hint("remove the duplicate")
            }
            Ok(ip) => {
                addresses.push(ip);
                continue;
            }
            Err(_) => Fault::new("is not an IP address").hint(hint),
        };
        report.wrong(&at.index(index), fault);
    }
    addresses
}

/// For a machine of role `etcd`, checks that the required settings are present and that no
/// Kubernetes settings are used.
pub(super) fn of_role(machine: &MachineSection, cluster: &ClusterSection, report: &mut Report<'_>) {
    let root = Path::root();
    if machine.role != Role::Etcd || !report.sound(&root.key("machine").key("role")) {
        return;
    }
    let at = root.key("cluster").key("etcd");
    if cluster.etcd.external.is_some() {
        let fault = Fault::new("a machine of role etcd cannot be part of a cluster with an external etcd");
        report.key(
            &at.key("external"),
            fault.hint("remove cluster.etcd.external, or give the machine another role"),
        );
    } else if cluster.etcd.members.is_empty() {
        let fault = Fault::new("is required, because dedicated etcd machines use this list to find each other");
        report.value(
            &at.key("members"),
            fault.hint("list the addresses of all dedicated etcd machines"),
        );
    }
    let kubelet = &machine.kubelet;
    let of_kubernetes = [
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
    let used = of_kubernetes.iter().filter(|(.., unused)| !unused);
    let mut used: Vec<_> = used
        .map(|(section, field, _)| machine_at.key(section).key(field))
        .collect();
    used.extend(machine.swap.as_ref().map(|_| machine_at.key("swap")));
    for at in used {
        let fault = Fault::new("has no effect, because a machine of role etcd does not run Kubernetes");
        report.key(&at, fault.hint("remove the field"));
    }
}

/// Checks etcd's timing flags. etcd does not start if the election timeout is less than five
/// heartbeat intervals or more than 50 s. The values are in milliseconds, and default to 100
/// (heartbeat) and 1000 (election).
pub(super) fn timers(args: &[Arg], at: &Path, report: &mut Report<'_>) {
    let told = |name: &str, otherwise: u64| {
        let mut args = args.iter().enumerate().rev();
        let last = args.find(|(_, arg)| arg.name == name);
        let value = last.map_or(Some(otherwise), |(_, arg)| arg.value.parse().ok());
        value.map(|value| (last.map(|(index, _)| index), value))
    };
    let (Some((beats, heartbeat)), Some((elects, election))) = (
        told("heartbeat-interval", 100),
        told("election-timeout", 1000),
    ) else {
        return;
    };
    let wrong = election < heartbeat.saturating_mul(5) || election > 50_000;
    if let Some(index) = beats.or(elects).filter(|_| wrong) {
        let fault = Fault::new("etcd would not start with this heartbeat interval and election timeout");
        let hint = "election-timeout must be at least 5 times heartbeat-interval, and at most 50000";
        report.value(&at.index(index).key("value"), fault.hint(hint));
    }
}

/// Validates `listen-metrics-urls`, the addresses other than loopback at which Prometheus can
/// scrape etcd without a certificate.
pub(super) fn metrics(args: &[Arg], at: &Path, report: &mut Report<'_>) {
    const SHAPE: &str = "write the URL as http://ADDRESS:PORT, for example http://0.0.0.0:2381";
    for (index, arg) in args.iter().enumerate() {
        if arg.name != "listen-metrics-urls" {
            continue;
        }
        for url in arg.value.split(',').map(str::trim) {
            let socket = |url: &str| url.trim_end_matches('/').parse::<SocketAddr>().ok();
            let fault = match url.strip_prefix("http://").map(socket) {
                Some(Some(at)) if matches!(at.port(), 0 | 2379 | 2380) => {
                    Fault::new(format!("port {} cannot be used for etcd metrics", at.port())).hint(SHAPE)
                }
                Some(Some(_)) => continue,
                None if url.starts_with("https://") => {
                    let hint = "for metrics with client certificates, use https://ADDRESS:2379/metrics, which etcd always serves";
                    Fault::new("the metrics URL must use http, not https").hint(hint)
                }
                _ => Fault::new("is not a valid listen URL for etcd metrics").hint(SHAPE),
            };
            report.value(&at.index(index).key("value"), fault);
            break;
        }
    }
}

/// Rejects arguments with which the etcd in the OS image would not start.
pub(super) fn known(args: &[Arg], at: &Path, report: &mut Report<'_>) {
    for (index, arg) in args.iter().enumerate() {
        if !report.sound(&at.index(index).key("name")) {
            continue;
        }
        match known::etcd_arg(arg) {
            Err(Wrong::Name(fault)) => report.later(&at.index(index).key("name"), fault),
            Err(Wrong::Value(fault)) => report.later(&at.index(index).key("value"), fault),
            Ok(()) => {}
        }
    }
}

/// Returns whether etcd runs as a static pod or as a systemd unit. For a unit, rejects extra
/// volumes and arguments that would need quoting.
pub(super) fn run_as(section: &EtcdSection, at: &Path, report: &mut Report<'_>) -> EtcdRunAs {
    if section.external.is_some() {
        return EtcdRunAs::Pod;
    }
    // Dedicated etcd machines have no kubelet, so they cannot run pods.
    let alone = !section.members.is_empty();
    if alone && section.run_as == Some(EtcdRunAs::Pod) {
        let fault = Fault::new("cannot be pod, because dedicated etcd machines have no kubelet");
        report.value(&at.key("runAs"), fault.hint("remove runAs"));
    }
    let run_as = if alone {
        EtcdRunAs::Unit
    } else {
        section.run_as.unwrap_or_default()
    };
    if run_as == EtcdRunAs::Pod {
        return run_as;
    }
    if !section.extra_volumes.is_empty() {
        let fault = Fault::new("volumes have no effect if etcd runs as a systemd unit");
        let hint = if alone {
            "remove extraVolumes"
        } else {
            "remove either extraVolumes or runAs: unit"
        };
        report.key(&at.key("extraVolumes"), fault.hint(hint));
    }
    for (index, arg) in section.extra_args.iter().enumerate() {
        // Control characters are already rejected for every component.
        if args::splits(&arg.value) && !arg.value.chars().any(char::is_control) {
            let fault = Fault::new("must not contain whitespace, quotes, backslashes or $");
            let at = at.key("extraArgs").index(index).key("value");
            let hint = if alone {
                "remove these characters from the value"
            } else {
                "remove these characters from the value, or remove runAs: unit"
            };
            report.value(&at, fault.hint(hint));
        }
    }
    run_as
}

fn endpoint(text: &str) -> Result<Endpoint, Fault> {
    let Some(rest) = text.strip_prefix("https://") else {
        // Anyone who can reach etcd without authentication can read every Secret.
        return Err(Fault::new("the etcd endpoint must use https").hint(SHAPE));
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    // The API server assumes no port for etcd, and the default port of `Endpoint` is not etcd's.
    let port = rest.rsplit_once(':').is_some_and(|(host, port)| {
        host.starts_with('[') == host.contains(':')
            && !port.is_empty()
            && port.bytes().all(|byte| byte.is_ascii_digit())
    });
    if !port {
        return Err(Fault::new("the etcd endpoint must include a port").hint(SHAPE));
    }
    let endpoint: Result<Endpoint, Fault> = rest.parse();
    endpoint.map_err(|fault| Fault::new(fault.message).hint(SHAPE))
}
