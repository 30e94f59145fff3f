//! Checks newly generated machine configs against each other and against the configs already in the
//! output directory.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::generate::NodeConfigAndSecrets;
use machine_config::{ClusterSecrets, ConfigBundle, Endpoint, Role};

use crate::args::GenConfigArgs;
use crate::cluster_file::addresses::{self, MachineAddresses};
use crate::cluster_file::config_dir::read_valid_configs_in_dir;
use crate::cluster_file::identities::IdentityOwners;
use crate::failure::Failure;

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
    let mut identities = IdentityOwners::default();
    let configs = configs.inspect(|bundle| identities.add(&bundle.config));
    let all = configs.flat_map(|bundle| machine_config::warnings(&bundle.config));
    let mut lines: BTreeSet<String> = all.chain(members).collect();
    lines.extend(identities.warnings());
    for node in documents {
        lines.extend(node.patch_warnings.iter().cloned());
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
            "pods and services will get IPv4 addresses; for IPv6-only machines, pass --pod-subnet \
             fd00:10:244::/56 --service-subnet fd00:10:96::/112"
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

pub(super) fn virtual_ip_conflict_error(name: &str) -> Failure {
    Failure::usage(format!(
        "machine {name} has the same address as the virtual IP"
    ))
    .with_next_step(
        "choose an unused address for the virtual IP: it moves between the control planes on \
         failover",
    )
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
            "choose other ranges with --pod-subnet and --service-subnet, or pass --force to keep \
             these",
        )),
        _ => {
            for text in problems {
                crate::tell!("warning: {text}");
            }
            Ok(())
        }
    }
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
