//! Checks newly generated machine configs against each other and against the configs already in the
//! output directory.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::generate::NodeConfigAndSecrets;
use machine_config::{ClusterSecrets, ConfigBundle, ConfigValidationErrors, Endpoint, Role};

use crate::args::GenConfigArgs;
use crate::cluster_file::addresses::{self, MachineAddresses};
use crate::failure::Failure;
use crate::files;

/// Prints the warnings for the generated configs. A warning that applies to several configs is
/// printed once.
pub(super) fn print_config_warnings(
    args: &GenConfigArgs,
    members: Option<String>,
    documents: &[NodeConfigAndSecrets],
) {
    let configs = documents
        .iter()
        .filter_map(|node| machine_config::parse_and_validate(node.config.as_bytes()).ok());
    let all = configs.flat_map(|bundle| machine_config::warnings(&bundle.config));
    let mut lines: BTreeSet<String> = all.chain(members).collect();
    for node in documents {
        lines.extend(machine_config::variables::variable_warnings(&node.config));
    }
    let ipv6 = |text: &String| text.matches(':').count() > 1;
    let mut named = args
        .control_planes
        .iter()
        .filter(|text| text.contains('='))
        .peekable();
    if named.peek().is_some() && named.all(ipv6) && args.service_subnet.is_none() {
        lines.insert(
            "pods and services will get IPv4 addresses; for IPv6-only machines, pass --pod-subnet fd00:10:244::/56 --service-subnet fd00:10:96::/112"
                .to_owned(),
        );
    }
    for warning in lines {
        crate::tell!("warning: {warning}");
    }
}

/// Warns if the endpoint points at the only control plane but not at the API server's port.
pub(super) fn warn_about_endpoint_port(text: &str, machines: &[(String, Role, IpAddr)]) {
    let Ok(endpoint) = text.parse::<Endpoint>() else {
        return;
    };
    if let Some(warning) = addresses::endpoint_port_warning(&endpoint, &to_addresses(machines)) {
        crate::tell!("warning: {warning}");
    }
}

fn to_addresses(machines: &[(String, Role, IpAddr)]) -> Vec<MachineAddresses> {
    let each = machines.iter().map(|(name, role, ip)| MachineAddresses {
        name: name.clone(),
        role: *role,
        ips: BTreeSet::from([*ip]),
        host: None,
        location: None,
    });
    each.collect()
}

/// Fails if two configs have the same name or address, for example because one patch set it for
/// both.
fn ensure_no_clash(bundle: &ConfigBundle, other: &ConfigBundle) -> Result<(), Failure> {
    let clash = machine_config::duplicate_hostname_and_ips(&bundle.config, &other.config);
    match clash.first() {
        Some(what) => Err(Failure::usage(format!(
            "the generated configs would assign {what} to both machine {} and machine {}",
            bundle.config.hostname(),
            other.config.hostname()
        ))
        .with_next_step(
            "give each machine a unique name and address; --patch NAME=FILE patches a single machine",
        )),
        None => Ok(()),
    }
}

pub(super) fn virtual_ip_conflict_error(name: &str) -> Failure {
    Failure::usage(format!("machine {name} has the same address as the virtual IP"))
        .with_next_step("choose an unused address for the virtual IP: it moves between the control planes on failover")
}

/// Checks that no machine address is inside the pod or service subnet, and that the pod subnet is
/// large enough for all nodes. A problem is an error if `strict` is set, as for a new cluster, and
/// otherwise a warning, because an existing cluster may be unable to change its subnets.
pub(super) fn check_subnets(
    machines: &[(String, Role, IpAddr)],
    new: &[NodeConfigAndSecrets],
    strict: bool,
) -> Result<(), Failure> {
    let first = new
        .first()
        .map(|first| machine_config::parse_and_validate(first.config.as_bytes()));
    let Some(Ok(first)) = first else {
        return Ok(());
    };
    let config = &first.config;
    for (name, _, ip) in machines {
        if config.virtual_ips().any(|shared| shared == *ip) {
            return Err(virtual_ip_conflict_error(name));
        }
    }
    let (endpoint, machines) = (config.control_plane_endpoint(), to_addresses(machines));
    if let Some(warning) = addresses::endpoint_role_warning(endpoint, &machines) {
        crate::tell!("warning: {warning}");
    }
    let nodes = new
        .iter()
        .filter(|node| node.role.is_kubernetes_node())
        .count();
    let problems = addresses::subnet_problems(config, &machines, nodes);
    match problems.first() {
        Some(first) if strict => Err(Failure::usage(first.clone()).with_next_step(
            "choose other ranges with --pod-subnet and --service-subnet, or pass --force to keep these",
        )),
        _ => {
            for text in problems {
                crate::tell!("warning: {text}");
            }
            Ok(())
        }
    }
}

/// Reads the valid machine configs in a directory, sorted by file name.
pub(in crate::commands) fn read_valid_configs_in_dir(
    folder: &Path,
) -> impl Iterator<Item = (PathBuf, ConfigBundle)> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut entries: Vec<_> = entries.map(|entry| entry.path()).collect();
    entries.sort();
    entries.into_iter().filter_map(|path| {
        // Skip anything but regular files: opening a FIFO would block until it has a writer.
        if path.extension().is_none_or(|kind| kind != "yaml") || !path.is_file() {
            return None;
        }
        let text = files::read_up_to_config_limit(&path).unwrap_or_default();
        Some((path, machine_config::parse_and_validate(&text).ok()?))
    })
}

/// Finds an existing config of this cluster in `folder` to use as the template for new machines.
/// Prefers a control plane's config.
pub(super) fn find_template_config(
    folder: &Path,
    secrets: &ClusterSecrets,
) -> Option<(PathBuf, ConfigBundle)> {
    let id = machine_config::generate::cluster_id_from_machine_ca(secrets).unwrap_or_default();
    let mut cluster_configs: Vec<_> = read_valid_configs_in_dir(folder)
        .filter(|(_, bundle)| bundle.config.cluster_id() == id)
        .collect();
    cluster_configs.sort_by_key(|(_, bundle)| !bundle.config.role().is_control_plane());
    cluster_configs.into_iter().next()
}

/// Returns the control plane addresses listed in this cluster's existing configs in `folder`.
pub(super) fn existing_control_plane_addresses(
    folder: &Path,
    secrets: &ClusterSecrets,
) -> Vec<String> {
    let id = machine_config::generate::cluster_id_from_machine_ca(secrets).unwrap_or_default();
    let cluster_configs =
        read_valid_configs_in_dir(folder).filter(|(_, bundle)| bundle.config.cluster_id() == id);
    let all: BTreeSet<IpAddr> = cluster_configs
        .flat_map(|(_, bundle)| bundle.config.control_plane_addresses().to_vec())
        .collect();
    all.iter().map(ToString::to_string).collect()
}

/// Checks that the new configs belong to the same cluster as the configs in `folder` and agree with
/// them on cluster-wide settings.
///
/// `force` allows different settings, because it replaces all the configs. It never allows
/// replacing another cluster's configs, which may be the only copy of that cluster's keys.
pub(in crate::commands) fn check_same_cluster_and_settings(
    folder: &Path,
    new: &[NodeConfigAndSecrets],
    force: bool,
) -> Result<(), Failure> {
    let parse_failure = |problems: ConfigValidationErrors| {
        Failure::failed(format!("cannot parse a generated config: {problems}"))
    };
    let Some(first) = new.first() else {
        return Ok(());
    };
    let read = |node: &NodeConfigAndSecrets| {
        machine_config::parse_and_validate(node.config.as_bytes()).map_err(parse_failure)
    };
    let all = new.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    for (index, bundle) in all.iter().enumerate() {
        for other in all.iter().skip(index + 1) {
            ensure_no_clash(bundle, other)?;
        }
    }
    let first = read(first)?;
    for (path, old) in read_valid_configs_in_dir(folder) {
        // A machine cannot clash with its own previous config, which is being replaced.
        let names = |bundle: &&ConfigBundle| bundle.config.hostname() != old.config.hostname();
        for bundle in all.iter().filter(names) {
            for what in machine_config::duplicate_hostname_and_ips(&bundle.config, &old.config) {
                crate::tell!(
                    "warning: {what} is used by both machine {} and the existing config {}; if the machine in that file no longer exists, delete the file",
                    bundle.config.hostname(),
                    path.display()
                );
            }
        }
        if old.config.cluster_id() != first.config.cluster_id() {
            let message = format!(
                "{} belongs to another cluster and contains its keys; the secrets in use do not match that cluster",
                path.display()
            );
            return Err(Failure::usage(message).with_next_step(
                "choose another directory with -o; to add machines to that cluster, pass its secrets with --secrets",
            ));
        }
        let differences = machine_config::mismatched_cluster_settings(&old.config, &first.config);
        if !differences.is_empty() && !force {
            let lines = differences.iter().map(|(field, old, new)| {
                format!("  {field}: {old} in the existing config, {new} in the new config")
            });
            let lines: Vec<_> = lines.collect();
            let message = format!(
                "the existing config {} of this cluster has different cluster-wide settings:\n{}",
                path.display(),
                lines.join("\n")
            );
            return Err(Failure::usage(message)
                .with_next_step("pass the same options that generated the existing config; all machines of a cluster must agree on these settings"));
        }
    }
    Ok(())
}
