//! The `gen config` command, which generates machine configs and, for a new cluster, its secrets
//! and a context.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::generate::{
    self as make, ClusterGenerationInput, NodeConfigAndSecrets, NodeHostnameAndRole,
};
use machine_config::{
    ConfigBundle, Endpoint, IpNet, KubernetesVersion, MachineConfig, NetworkAddon, Role,
    etcd_member_count_warning,
};
use machine_pki::Secret;

use super::checks;
use super::context::{self, UnsavedContexts};
use super::patches::read_patches;
use crate::args::GenConfigArgs;
use crate::client::target::{ContextNode, Target};
use crate::cluster_file::config_dir::check_same_cluster_and_settings;
use crate::command;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::SecretsWrite;
use crate::secrets_file::generate::{generate_error_to_failure, load_or_generate_secrets};

/// The machines named on the `gen config` command line.
#[derive(Default)]
struct RequestedNodes {
    descriptions: Vec<NodeHostnameAndRole>,
    /// The machines that were given with an address.
    with_address: Vec<ContextNode>,
    /// The known IP addresses of the control planes.
    control_planes: Vec<String>,
    /// The name, role and IP of each machine whose address is an IP rather than a DNS name.
    addresses: Vec<(String, Role, IpAddr)>,
    /// The addresses of the machines with role `etcd`, including existing members.
    etcd_members: Vec<String>,
}

/// Parses the machine arguments, each of which is `HOSTNAME` or `HOSTNAME=ADDRESS`.
fn parse_nodes(args: &GenConfigArgs) -> Result<RequestedNodes, Failure> {
    let control_planes = args
        .control_planes
        .iter()
        .map(|text| (text, Role::ControlPlane));
    let etcd = args.etcd_nodes.iter().map(|text| (text, Role::Etcd));
    let workers = args.workers.iter().map(|text| (text, Role::Worker));
    let mut nodes = RequestedNodes {
        etcd_members: args.etcd_members.clone(),
        ..RequestedNodes::default()
    };
    for (text, role) in control_planes.chain(etcd).chain(workers) {
        let target = text
            .parse::<Target>()
            .map_err(|e| Failure::usage(e.to_string()))?;
        let same_address =
            |node: &&ContextNode| target.name.is_some() && node.address == target.address();
        if let Some(other) = nodes.with_address.iter().find(same_address) {
            let message = format!(
                "machines {} and {} have the same address",
                other.name,
                target.label()
            );
            return Err(
                Failure::usage(message).with_next_step("give each machine a unique address")
            );
        }
        if args.virtual_ip.as_ref() == Some(&target.host) {
            return Err(checks::virtual_ip_conflict_error(target.label()));
        }
        if role == Role::Etcd && target.name.is_none() {
            return Err(
                Failure::usage(format!("--etcd-nodes {text} has no address")).with_next_step(
                    "write HOSTNAME=ADDRESS: the other machines connect to etcd at that address",
                ),
            );
        }
        nodes.descriptions.push(NodeHostnameAndRole {
            hostname: target.label().to_owned(),
            role,
        });
        if target.name.is_some() {
            nodes.with_address.push(target.to_context_node());
        }
        // Only IPs are recorded, because a DNS name may resolve differently later. A non-default
        // port means that the address is forwarded and is not the machine's own.
        let address = target.host.parse::<IpAddr>().ok();
        if let Some(ip) = address.filter(|_| target.name.is_some()) {
            nodes.addresses.push((target.label().to_owned(), role, ip));
        }
        let is_own_address = target.name.is_some() && target.port == machined_proto::PORT;
        if role == Role::ControlPlane
            && is_own_address
            && address.is_some_and(|ip| !ip.is_loopback())
        {
            nodes.control_planes.push(target.host.clone());
        }
        if role == Role::Etcd && !nodes.etcd_members.contains(&target.host) {
            nodes.etcd_members.push(target.host);
        }
    }
    Ok(nodes)
}

fn describe_cluster(
    args: &GenConfigArgs,
    nodes: RequestedNodes,
    template: Option<&(PathBuf, ConfigBundle)>,
) -> ClusterGenerationInput {
    let config = template.map(|(_, bundle)| &bundle.config);
    let version = match (&args.kubernetes_version, config) {
        (Some(version), _) => version.clone(),
        (None, Some(_)) => String::new(),
        // With the embedded image, set only the minor version, because OS upgrades bring new patch
        // versions. A registry has an image for every patch version.
        (None, None) => match args.image.as_deref() {
            None | Some("embedded") => KubernetesVersion::NEWEST.to_minor_string(),
            Some(_) => KubernetesVersion::NEWEST.to_string(),
        },
    };
    let external = config
        .and_then(MachineConfig::external_etcd_endpoints)
        .unwrap_or_default();
    let external = external.iter().map(Endpoint::url).collect();
    let given =
        |list: &Vec<String>, other: Vec<String>| if list.is_empty() { other } else { list.clone() };
    ClusterGenerationInput {
        name: args.name.clone(),
        endpoint: normalize_endpoint(args.endpoint.as_ref().or(args.virtual_ip.as_ref())),
        kubernetes_version: version,
        nodes: nodes.descriptions,
        cert_sans: args.cert_sans.clone(),
        pod_subnet: args.pod_subnet.clone(),
        service_subnet: args.service_subnet.clone(),
        dns_domain: args.dns_domain.clone(),
        network_addon: args.network_addon.clone(),
        image: args.image.clone(),
        allow_scheduling_on_control_planes: args.allow_scheduling_on_control_planes,
        encrypt_disks: args.encrypt,
        node_subnets: args.node_subnets.clone(),
        control_planes: nodes.control_planes,
        virtual_ip: args.virtual_ip.clone(),
        etcd_endpoints: given(&args.etcd_endpoints, external),
        etcd_members: nodes.etcd_members,
        etcd_run_as: args.etcd_run_as.clone(),
        base_config: None,
        patches: Vec::new(),
    }
}

/// Normalizes the API endpoint, adding the default Kubernetes port if none is given. Invalid text
/// is returned unchanged, for config validation to reject.
fn normalize_endpoint(text: Option<&String>) -> String {
    let text = text.map_or("", String::as_str);
    let read = text.parse::<Endpoint>();
    read.map_or_else(|_| text.to_owned(), |endpoint| endpoint.to_string())
}

/// Generates the machine configs and, for a new cluster, the cluster secrets.
pub(super) fn run(args: &GenConfigArgs) -> Result<(), Failure> {
    let folder = args
        .output
        .clone()
        .unwrap_or_else(|| PathBuf::from(&args.name));
    if folder == Path::new("-") {
        return Err(Failure::usage(
            "-o must be a directory, not standard output: a cluster has several config files",
        )
        .with_next_step("machinectl gen config -o FOLDER"));
    }
    let nodes = parse_nodes(args)?;
    let context_nodes = nodes.with_address.clone();
    let addresses = nodes.addresses.clone();
    if nodes
        .descriptions
        .iter()
        .any(|node| node.hostname == "secrets")
    {
        let message =
            "a machine cannot be named `secrets`: its config would overwrite secrets.yaml";
        return Err(Failure::usage(message));
    }
    let secrets_path = folder.join("secrets.yaml");
    let (text, secrets) = load_or_generate_secrets(args.secrets.as_deref(), &secrets_path)?;
    if text.is_some() && args.control_planes.is_empty() {
        return Err(
            Failure::usage("a new cluster needs at least one control plane machine")
                .with_next_step(
                    "add --control-planes, or pass --secrets with the secrets of the cluster to \
                     join",
                ),
        );
    }
    let template = if args.force {
        // `--force` replaces the existing configs, so they are not used as a template.
        None
    } else {
        checks::find_template_config(&folder, &secrets)
    };
    check_endpoint(args, template.is_some(), &addresses)?;
    let members = match args.etcd_endpoints.len() + nodes.etcd_members.len() {
        // When machines are added to an existing cluster, the etcd member count is unknown.
        0 if text.is_none() => 0,
        0 => args.control_planes.len(),
        count => count,
    };
    let mut nodes = nodes;
    // Machines that are added later also need the addresses of the existing control planes, unless
    // `--force` replaces those configs.
    let existing = if args.force {
        Vec::new()
    } else {
        checks::existing_control_plane_addresses(&folder, &secrets)
    };
    for ip in existing {
        if !nodes.control_planes.contains(&ip) {
            nodes.control_planes.push(ip);
        }
    }
    let patches = read_patches(args, &nodes.descriptions)?;
    let description = ClusterGenerationInput {
        patches,
        base_config: match &template {
            Some((path, _)) => Some(Secret::new(files::read_text(path)?)),
            None => None,
        },
        ..describe_cluster(args, nodes, template.as_ref())
    };
    let documents = make::generate_node_documents(&description, &secrets, SystemTime::now())
        .map_err(generate_error_to_failure)?;
    checks::check_subnets(&addresses, &documents, text.is_some() && !args.force)?;
    check_same_cluster_and_settings(&folder, &documents, args.force)?;
    checks::print_config_warnings(args, etcd_member_count_warning(members), &documents);
    // Check every path before writing: a half-written directory is harder to repair than an
    // untouched one.
    for node in &documents {
        let path = folder.join(format!("{}.yaml", node.hostname));
        if !args.force && path.symlink_metadata().is_ok() {
            return Err(Failure::usage(format!("{} already exists", path.display()))
                .with_next_step(
                    "list only the new machines, or pass --force to regenerate all listed configs \
                     (the old files are kept as backups)",
                ));
        }
    }
    let context = if args.no_context {
        None
    } else {
        Some(UnsavedContexts::load_and_add_cluster_context(
            args,
            context_nodes.clone(),
            &secrets,
        )?)
    };
    files::create_dirs(&folder, FilePermissions::Owner)?;
    if let Some(text) = text {
        SecretsWrite::plain(&secrets_path, &text)?.create()?;
        crate::tell!(
            "wrote {} (keep it safe: it gives full control of the cluster)",
            secrets_path.display()
        );
    }
    for node in &documents {
        let path = folder.join(format!("{}.yaml", node.hostname));
        let stream = node.to_yaml_stream();
        files::back_up_if_changed(&path, stream.expose().as_bytes())?;
        files::write_atomically(&path, stream.expose().as_bytes(), FilePermissions::Owner)?;
        crate::tell!("wrote {} ({})", path.display(), node.role);
    }
    match context {
        Some(context) => context.save(&args.name)?,
        None => context::print_add_context_hint(args, &context_nodes, &secrets_path),
    }
    print_summary(
        &folder,
        &documents,
        template.as_ref().map(|(path, _)| path.as_path()),
    )
}

/// Checks that an API endpoint is set, and warns if it looks wrong. With `has_template`, the
/// endpoint may come from an existing config.
fn check_endpoint(
    args: &GenConfigArgs,
    has_template: bool,
    addresses: &[(String, Role, IpAddr)],
) -> Result<(), Failure> {
    if args.endpoint.is_none() && args.virtual_ip.is_none() && !has_template {
        return Err(
            Failure::usage("no Kubernetes API endpoint was specified").with_next_step(
                "pass --endpoint HOST, or --virtual-ip ADDRESS for an address that fails over \
                 between the control planes",
            ),
        );
    }
    let endpoint = normalize_endpoint(args.endpoint.as_ref());
    checks::warn_about_endpoint_port(&endpoint, addresses);
    let address = endpoint.parse::<Endpoint>().is_ok_and(|e| e.ip().is_some());
    if args.control_planes.len() > 1 && args.virtual_ip.is_none() && address {
        crate::tell!(
            "warning: the Kubernetes API endpoint must always reach a running control plane: \
             {endpoint} should be a load balancer, or use --virtual-ip ADDRESS for failover \
             between the control planes"
        );
    }
    Ok(())
}

/// Prints the resulting cluster settings, including the defaults, and the next command to run.
fn print_summary(
    folder: &Path,
    generated: &[NodeConfigAndSecrets],
    template: Option<&Path>,
) -> Result<(), Failure> {
    let Some(first) = generated.first() else {
        return Ok(());
    };
    let parse_failure =
        |problems| Failure::failed(format!("cannot parse a generated config: {problems}"));
    let config = machine_config::parse_and_validate(first.config.as_bytes())
        .map_err(parse_failure)?
        .config;
    let joined = |nets: &[IpNet]| {
        let texts: Vec<_> = nets.iter().map(ToString::to_string).collect();
        texts.join(",")
    };
    let network = match config.network_addon() {
        NetworkAddon::Bridge => "on the built-in bridge network",
        NetworkAddon::None => "on a network add-on (CNI) that you must install",
        NetworkAddon::Manifests(_) => "on the network add-on (CNI) from the config's manifests",
    };
    let with_or_without = |has, name| {
        if has {
            format!("with {name}")
        } else {
            format!("without {name}")
        }
    };
    crate::tell!(
        "cluster {}: Kubernetes {}, API at {}, pods {} {network}, services {}, {}, {}{}",
        config.cluster_name(),
        config.effective_kubernetes_version(),
        config.control_plane_endpoint(),
        joined(config.pod_subnets()),
        joined(config.service_subnets()),
        with_or_without(config.installs_coredns(), "CoreDNS"),
        with_or_without(config.kube_proxy().enabled, "kube-proxy"),
        template.map_or_else(String::new, |path| format!(
            ", with cluster settings taken from the existing config {}",
            path.display()
        )),
    );
    let name = &first.hostname;
    let path = folder.join(format!("{name}.yaml"));
    let apply = command!("machinectl apply-config -n {} -f {}", name, path.display());
    let bootstrap = match template {
        Some(_) => String::new(),
        None => command!(", then machinectl bootstrap -n {}", name),
    };
    crate::tell!(
        "next: {apply} (or `install` if the machine booted from an installer image){bootstrap}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::normalize_endpoint;

    #[test]
    fn endpoint_port_defaults_to_6443() {
        for (text, want) in [
            ("10.0.0.1", "10.0.0.1:6443"),
            ("api.example:443", "api.example:443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]", "[fd00::1]:6443"),
            ("[fd00::1]:1", "[fd00::1]:1"),
            ("fd00::1:6443", "fd00::1:6443"),
        ] {
            assert_eq!(normalize_endpoint(Some(&text.to_owned())), want);
        }
    }
}
