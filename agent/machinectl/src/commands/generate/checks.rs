//! Checks newly generated machine configs against each other and against the configs already in the
//! output directory.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::generate::NodeDocuments;
use machine_config::{Bundle, ClusterSecrets, Endpoint, IpNet, Problems, Role};

use crate::args::GenConfigArgs;
use crate::failure::Failure;
use crate::files;

/// Prints the warnings for the generated configs. A warning that applies to several configs is
/// printed once.
pub(super) fn warn(args: &GenConfigArgs, members: Option<String>, documents: &[NodeDocuments]) {
    let configs = documents
        .iter()
        .filter_map(|node| machine_config::read(node.config.as_bytes()).ok());
    let all = configs.flat_map(|bundle| machine_config::warnings(&bundle.config));
    let mut said: BTreeSet<String> = all.chain(members).collect();
    let ipv6 = |text: &String| text.matches(':').count() > 1;
    let mut named = args
        .control_planes
        .iter()
        .filter(|text| text.contains('='))
        .peekable();
    if named.peek().is_some() && named.all(ipv6) && args.service_subnet.is_none() {
        said.insert(
            "pods and services will get IPv4 addresses; for IPv6-only machines, pass --pod-subnet fd00:10:244::/56 --service-subnet fd00:10:96::/112"
                .to_owned(),
        );
    }
    for warning in said {
        crate::tell!("warning: {warning}");
    }
}

/// Warns if the endpoint points at the only control plane but not at the API server's port. With
/// several control planes, config validation gives the warning.
pub(super) fn endpoint(text: &str, machines: &[(String, Role, IpAddr)]) {
    let Ok(endpoint) = text.parse::<Endpoint>() else {
        return;
    };
    let port = Endpoint::DEFAULT_PORT;
    let servers = machines
        .iter()
        .filter(|(_, role, _)| *role == Role::ControlPlane);
    // A control plane on a loopback address is reached through a forwarded port, so any port is
    // valid.
    if let [(name, _, ip)] = servers.collect::<Vec<_>>()[..]
        && endpoint.ip() == Some(*ip)
        && !ip.is_loopback()
        && endpoint.port() != port
    {
        crate::tell!(
            "warning: the endpoint {endpoint} points at {name}, which serves the Kubernetes API only on port {port}"
        );
    }
}

/// Fails if two configs have the same name or address, for example because one patch set it for
/// both.
fn apart(one: &Bundle, other: &Bundle) -> Result<(), Failure> {
    let clash = machine_config::clashes(&one.config, &other.config);
    match clash.first() {
        Some(what) => Err(Failure::usage(format!(
            "{what} would be assigned to both {} and {}",
            one.config.hostname(),
            other.config.hostname()
        ))
        .next("give each machine a unique value; --patch NAME=FILE patches a single machine")),
        None => Ok(()),
    }
}

pub(super) fn at_virtual_ip(name: &str) -> Failure {
    Failure::usage(format!("machine {name} has the same address as the virtual IP"))
        .next("choose an unused address for the virtual IP: it moves between the control planes on failover")
}

/// Checks that no machine address is inside the pod or service subnet, and that the pod subnet is
/// large enough for all nodes. A problem is an error if `strict` is set, as for a new cluster, and
/// otherwise a warning, because an existing cluster may be unable to change its subnets.
pub(super) fn have_room(
    machines: &[(String, Role, IpAddr)],
    new: &[NodeDocuments],
    refuses: bool,
) -> Result<(), Failure> {
    let first = new
        .first()
        .map(|first| machine_config::read(first.config.as_bytes()));
    let Some(Ok(first)) = first else {
        return Ok(());
    };
    let config = &first.config;
    let mut found = Vec::new();
    let ranges = [
        ("pods", config.pod_subnets()),
        ("services", config.service_subnets()),
    ];
    for (name, role, ip) in machines {
        if config.virtual_ips().any(|shared| shared == *ip) {
            return Err(at_virtual_ip(name));
        }
        let inside = |(_, nets): &&(&str, &[IpNet])| nets.iter().any(|net| net.contains(ip));
        if let Some((whose, nets)) = ranges.iter().find(inside) {
            let nets: Vec<_> = nets.iter().map(ToString::to_string).collect();
            found.push(format!(
                "the address {ip} of machine {name} is inside {}, the subnet for {whose}",
                nets.join(",")
            ));
        }
        if *role != Role::ControlPlane && config.control_plane_endpoint().ip() == Some(*ip) {
            // Only a warning, because the machine may also run a load balancer.
            crate::tell!("warning: the endpoint points at {name}, which does not serve the Kubernetes API");
        }
    }
    let nodes = new.iter().filter(|node| node.role.has_node()).count();
    let given = config.network_addon().needs_node_subnets();
    for net in config.pod_subnets().iter().filter(|_| given) {
        // The controller manager's default prefix length for each node's pod subnet.
        let part: u8 = if net.addr().is_ipv4() { 24 } else { 64 };
        let parts = 1_usize << part.saturating_sub(net.prefix_len()).min(16);
        if nodes > parts {
            found.push(format!(
                "the pod subnet {net} is too small for {nodes} nodes: it fits {parts} nodes with a /{part} each"
            ));
        }
    }
    match found.first() {
        Some(first) if refuses => Err(Failure::usage(first.clone()).next(
            "choose other ranges with --pod-subnet and --service-subnet, or pass --force to keep these",
        )),
        _ => {
            for text in found {
                crate::tell!("warning: {text}");
            }
            Ok(())
        }
    }
}

/// Reads the valid machine configs in a directory, sorted by file name.
pub(in crate::commands) fn configs(folder: &Path) -> impl Iterator<Item = (PathBuf, Bundle)> {
    let there = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut there: Vec<_> = there.map(|entry| entry.path()).collect();
    there.sort();
    there.into_iter().filter_map(|path| {
        // Skip anything but regular files: opening a FIFO would block until it has a writer.
        if path.extension().is_none_or(|kind| kind != "yaml") || !path.is_file() {
            return None;
        }
        let text = files::read(&path).unwrap_or_default();
        Some((path, machine_config::read(&text).ok()?))
    })
}

/// Finds an existing config of this cluster in `folder` to use as the template for new machines.
/// Prefers a control plane's config.
pub(super) fn like(folder: &Path, secrets: &ClusterSecrets) -> Option<(PathBuf, Bundle)> {
    let id = machine_config::generate::cluster_id(secrets).unwrap_or_default();
    let mut ours: Vec<_> = configs(folder)
        .filter(|(_, bundle)| bundle.config.cluster_id() == id)
        .collect();
    ours.sort_by_key(|(_, bundle)| !bundle.config.role().is_control_plane());
    ours.into_iter().next()
}

/// Returns the control plane addresses listed in this cluster's existing configs in `folder`.
pub(super) fn control_planes(folder: &Path, secrets: &ClusterSecrets) -> Vec<String> {
    let id = machine_config::generate::cluster_id(secrets).unwrap_or_default();
    let ours = configs(folder).filter(|(_, bundle)| bundle.config.cluster_id() == id);
    let all: BTreeSet<IpAddr> = ours
        .flat_map(|(_, bundle)| bundle.config.control_planes().to_vec())
        .collect();
    all.iter().map(ToString::to_string).collect()
}

/// Checks that the new configs belong to the same cluster as the configs in `folder` and agree with
/// them on cluster-wide settings.
///
/// `force` allows different settings, because it replaces all the configs. It never allows
/// replacing another cluster's configs, which may be the only copy of that cluster's keys.
pub(in crate::commands) fn of_one_cluster(
    folder: &Path,
    new: &[NodeDocuments],
    force: bool,
) -> Result<(), Failure> {
    let told = |problems: Problems| Failure::failed(format!("cannot parse a generated config: {problems}"));
    let Some(first) = new.first() else {
        return Ok(());
    };
    let read = |node: &NodeDocuments| machine_config::read(node.config.as_bytes()).map_err(told);
    let all = new.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    for (index, one) in all.iter().enumerate() {
        for other in all.iter().skip(index + 1) {
            apart(one, other)?;
        }
    }
    let first = read(first)?;
    for (path, old) in configs(folder) {
        // A machine cannot clash with its own previous config, which is being replaced.
        let names = |one: &&Bundle| one.config.hostname() != old.config.hostname();
        for one in all.iter().filter(names) {
            for what in machine_config::clashes(&one.config, &old.config) {
                crate::tell!(
                    "warning: {what} is used by both {} and {}; if that machine no longer exists, delete its config file",
                    one.config.hostname(),
                    path.display()
                );
            }
        }
        if old.config.cluster_id() != first.config.cluster_id() {
            let message = format!(
                "{} belongs to another cluster and contains its keys; the secrets in use do not match that cluster",
                path.display()
            );
            return Err(Failure::usage(message).next(
                "choose another directory with -o; to add machines to that cluster, pass its secrets with --secrets",
            ));
        }
        let differ = machine_config::disagreements(&old.config, &first.config);
        if !differ.is_empty() && !force {
            let said = differ.iter().map(|(place, old, new)| {
                format!("  {place}: {old} in the existing config, {new} in the new config")
            });
            let said: Vec<_> = said.collect();
            let message = format!(
                "the existing config {} of this cluster has different cluster-wide settings:\n{}",
                path.display(),
                said.join("\n")
            );
            return Err(Failure::usage(message)
                .next("pass the same options that generated the existing config; all machines of a cluster must agree on these settings"));
        }
    }
    Ok(())
}
