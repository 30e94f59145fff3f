//! The `gen config` command, which generates machine configs and, for a new cluster, its secrets
//! and a context.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::generate::{self as make, ClusterDescription, NodeDescription, NodeDocuments};
use machine_config::{
    Bundle, Endpoint, IpNet, KubernetesVersion, MachineConfig, NetworkAddon, Role, members_warning,
};
use machine_pki::Secret;

use super::context::{self, NewContext};
use super::patches::patches;
use super::{checks, cluster_secrets, told};
use crate::args::GenConfigArgs;
use crate::command;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::target::{Node, Target};

/// The machines named on the `gen config` command line.
#[derive(Default)]
struct Nodes {
    described: Vec<NodeDescription>,
    /// The machines that were given with an address.
    known: Vec<Node>,
    /// The known IP addresses of the control planes.
    control_planes: Vec<String>,
    /// The name, role and IP of each machine whose address is an IP rather than a DNS name.
    addresses: Vec<(String, Role, IpAddr)>,
    /// The addresses of the machines with role `etcd`, including existing members.
    etcd_members: Vec<String>,
}

/// Parses the machine arguments, each of which is `HOSTNAME` or `HOSTNAME=ADDRESS`.
fn nodes(args: &GenConfigArgs) -> Result<Nodes, Failure> {
    let control_planes = args
        .control_planes
        .iter()
        .map(|text| (text, Role::ControlPlane));
    let etcd = args.etcd_nodes.iter().map(|text| (text, Role::Etcd));
    let workers = args.workers.iter().map(|text| (text, Role::Worker));
    let mut nodes = Nodes {
        etcd_members: args.etcd_members.clone(),
        ..Nodes::default()
    };
    for (text, role) in control_planes.chain(etcd).chain(workers) {
        let target: Target = text.parse().map_err(Failure::usage)?;
        let here = |node: &&Node| target.name.is_some() && node.address == target.address();
        if let Some(other) = nodes.known.iter().find(here) {
            let message = format!(
                "machines {} and {} have the same address",
                other.name,
                target.label()
            );
            return Err(Failure::usage(message).next("give each machine a unique address"));
        }
        if args.virtual_ip.as_ref() == Some(&target.host) {
            return Err(checks::at_virtual_ip(target.label()));
        }
        if role == Role::Etcd && target.name.is_none() {
            return Err(
                Failure::usage(format!("--etcd-nodes {text} has no address"))
                    .next("write HOSTNAME=ADDRESS: the other machines connect to etcd at that address"),
            );
        }
        nodes.described.push(NodeDescription {
            hostname: target.label().to_owned(),
            role,
        });
        if target.name.is_some() {
            nodes.known.push(target.as_node());
        }
        // Only IPs are recorded, because a DNS name may resolve differently later. A non-default
        // port means that the address is forwarded and is not the machine's own.
        let address = target.host.parse::<IpAddr>().ok();
        if let Some(ip) = address.filter(|_| target.name.is_some()) {
            nodes.addresses.push((target.label().to_owned(), role, ip));
        }
        let known = target.name.is_some() && target.port == machined_proto::PORT;
        if role == Role::ControlPlane && known && address.is_some_and(|ip| !ip.is_loopback()) {
            nodes.control_planes.push(target.host.clone());
        }
        if role == Role::Etcd && !nodes.etcd_members.contains(&target.host) {
            nodes.etcd_members.push(target.host);
        }
    }
    Ok(nodes)
}

fn described(
    args: &GenConfigArgs,
    nodes: Nodes,
    like: Option<&(PathBuf, Bundle)>,
) -> ClusterDescription {
    let config = like.map(|(_, bundle)| &bundle.config);
    let version = match (&args.kubernetes_version, config) {
        (Some(version), _) => version.clone(),
        (None, Some(_)) => String::new(),
        // With the embedded image, set only the minor version, because OS upgrades bring new patch
        // versions. A registry has an image for every patch version.
        (None, None) => match args.image.as_deref() {
            None | Some("embedded") => KubernetesVersion::NEWEST.minor_alone(),
            Some(_) => KubernetesVersion::NEWEST.to_string(),
        },
    };
    let external = config
        .and_then(MachineConfig::external_etcd)
        .unwrap_or_default();
    let external = external.iter().map(Endpoint::url).collect();
    let given =
        |list: &Vec<String>, other: Vec<String>| if list.is_empty() { other } else { list.clone() };
    ClusterDescription {
        name: args.name.clone(),
        endpoint: endpoint(args.endpoint.as_ref().or(args.virtual_ip.as_ref())),
        kubernetes_version: version,
        nodes: nodes.described,
        cert_sans: args.cert_sans.clone(),
        pod_subnet: args.pod_subnet.clone(),
        service_subnet: args.service_subnet.clone(),
        dns_domain: args.dns_domain.clone(),
        network_addon: args.network_addon.clone(),
        image: args.image.clone(),
        allow_scheduling_on_control_planes: args.allow_scheduling_on_control_planes,
        node_subnets: args.node_subnets.clone(),
        control_planes: nodes.control_planes,
        virtual_ip: args.virtual_ip.clone(),
        etcd_endpoints: given(&args.etcd_endpoints, external),
        etcd_members: nodes.etcd_members,
        etcd_run_as: args.etcd_run_as.clone(),
        like: None,
        patches: Vec::new(),
    }
}

/// Normalizes the API endpoint, adding the default Kubernetes port if none is given. Invalid text
/// is returned unchanged, for config validation to reject.
fn endpoint(text: Option<&String>) -> String {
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
        return Err(
            Failure::usage("-o must be a directory, not standard output: a cluster has several config files")
                .next("machinectl gen config -o FOLDER"),
        );
    }
    let nodes = nodes(args)?;
    let known = nodes.known.clone();
    let addresses = nodes.addresses.clone();
    if nodes
        .described
        .iter()
        .any(|node| node.hostname == "secrets")
    {
        let message = "a machine cannot be named `secrets`: its config would overwrite secrets.yaml";
        return Err(Failure::usage(message));
    }
    let kept = folder.join("secrets.yaml");
    let (text, secrets) = cluster_secrets(args.secrets.as_deref(), &kept)?;
    if text.is_some() && args.control_planes.is_empty() {
        return Err(Failure::usage("a new cluster needs at least one control plane machine")
            .next("add --control-planes, or pass --secrets with the secrets of the cluster to join"));
    }
    let like = if args.force {
        // `--force` replaces the existing configs, so they are not used as a template.
        None
    } else {
        checks::like(&folder, &secrets)
    };
    check_endpoint(args, like.is_some(), &addresses)?;
    let members = match args.etcd_endpoints.len() + nodes.etcd_members.len() {
        // When machines are added to an existing cluster, the etcd member count is unknown.
        0 if text.is_none() => 0,
        0 => args.control_planes.len(),
        elsewhere => elsewhere,
    };
    let mut nodes = nodes;
    // Machines that are added later also need the addresses of the existing control planes, unless
    // `--force` replaces those configs.
    let before = if args.force {
        Vec::new()
    } else {
        checks::control_planes(&folder, &secrets)
    };
    for ip in before {
        if !nodes.control_planes.contains(&ip) {
            nodes.control_planes.push(ip);
        }
    }
    let patches = patches(args, &nodes.described)?;
    let description = ClusterDescription {
        patches,
        like: match &like {
            Some((path, _)) => Some(Secret::new(files::read_text(path)?)),
            None => None,
        },
        ..described(args, nodes, like.as_ref())
    };
    let documents = make::documents(&description, &secrets, SystemTime::now()).map_err(told)?;
    checks::have_room(&addresses, &documents, text.is_some() && !args.force)?;
    checks::of_one_cluster(&folder, &documents, args.force)?;
    checks::warn(args, members_warning(members), &documents);
    // Check every path before writing: a half-written directory is harder to repair than an
    // untouched one.
    for node in &documents {
        let path = folder.join(format!("{}.yaml", node.hostname));
        if !args.force && path.symlink_metadata().is_ok() {
            return Err(Failure::usage(format!("{} already exists", path.display()))
                .next("list only the new machines, or pass --force to regenerate all listed configs (the old files are kept as backups)"));
        }
    }
    let context = if args.no_context {
        None
    } else {
        Some(NewContext::of(args, known.clone(), &secrets)?)
    };
    files::folder(&folder, Access::Owner)?;
    if let Some(text) = text {
        files::write_new(&kept, text.expose().as_bytes(), Access::Owner, false)?;
        crate::tell!(
            "wrote {} (keep it safe: it gives full control of the cluster)",
            kept.display()
        );
    }
    for node in &documents {
        let path = folder.join(format!("{}.yaml", node.hostname));
        let stream = node.stream();
        files::set_aside(&path, stream.expose().as_bytes())?;
        files::write(&path, stream.expose().as_bytes(), Access::Owner)?;
        crate::tell!("wrote {} ({})", path.display(), node.role);
    }
    match context {
        Some(context) => context.save(&args.name)?,
        None => context::tell_how(args, &known, &kept),
    }
    summary(
        &folder,
        &documents,
        like.as_ref().map(|(path, _)| path.as_path()),
    )
}

/// Checks that an API endpoint is set, and warns if it looks wrong. With `has_template`, the
/// endpoint may come from an existing config.
fn check_endpoint(
    args: &GenConfigArgs,
    like: bool,
    addresses: &[(String, Role, IpAddr)],
) -> Result<(), Failure> {
    if args.endpoint.is_none() && args.virtual_ip.is_none() && !like {
        return Err(Failure::usage("no Kubernetes API endpoint was specified")
            .next("pass --endpoint HOST, or --virtual-ip ADDRESS for an address that fails over between the control planes"));
    }
    let endpoint = endpoint(args.endpoint.as_ref());
    checks::endpoint(&endpoint, addresses);
    let address = endpoint.parse::<Endpoint>().is_ok_and(|e| e.ip().is_some());
    if args.control_planes.len() > 1 && args.virtual_ip.is_none() && address {
        crate::tell!(
            "warning: the endpoint must always reach a running control plane: {endpoint} should \
             be a load balancer, or use --virtual-ip ADDRESS for failover between the control \
             planes"
        );
    }
    Ok(())
}

/// Prints the resulting cluster settings, including the defaults, and the next command to run.
fn summary(folder: &Path, made: &[NodeDocuments], like: Option<&Path>) -> Result<(), Failure> {
    let Some(first) = made.first() else {
        return Ok(());
    };
    let told = |problems| Failure::failed(format!("cannot parse a generated config: {problems}"));
    let config = machine_config::read(first.config.as_bytes())
        .map_err(told)?
        .config;
    let joined = |nets: &[IpNet]| {
        let texts: Vec<_> = nets.iter().map(ToString::to_string).collect();
        texts.join(",")
    };
    let network = match config.network_addon() {
        NetworkAddon::Bridge => "on the built-in bridge network",
        NetworkAddon::None => "on a network add-on that you must install",
        NetworkAddon::Manifests(_) => "on the network add-on from the manifests",
    };
    let or_not = |has, name| {
        if has {
            format!("with {name}")
        } else {
            format!("without {name}")
        }
    };
    crate::tell!(
        "cluster {}: Kubernetes {}, API at {}, pods {} {network}, services {}, {}, {}{}",
        config.cluster_name(),
        config.kubernetes_version(),
        config.control_plane_endpoint(),
        joined(config.pod_subnets()),
        joined(config.service_subnets()),
        or_not(config.has_dns(), "CoreDNS"),
        or_not(config.proxy().enabled, "kube-proxy"),
        like.map_or_else(String::new, |path| format!(", with settings taken from {}", path.display())),
    );
    let name = &first.hostname;
    let path = folder.join(format!("{name}.yaml"));
    let apply = command!("machinectl apply-config -n {} -f {}", name, path.display());
    let bootstrap = match like {
        Some(_) => String::new(),
        None => command!(", then machinectl bootstrap -n {}", name),
    };
    crate::tell!("next: {apply} (or `install` if the machine booted from an installer image){bootstrap}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::endpoint;

    #[test]
    fn an_endpoint_without_a_port_gets_kubernetes_own() {
        for (text, want) in [
            ("10.0.0.1", "10.0.0.1:6443"),
            ("api.example:443", "api.example:443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]", "[fd00::1]:6443"),
            ("[fd00::1]:1", "[fd00::1]:1"),
            ("fd00::1:6443", "fd00::1:6443"),
        ] {
            assert_eq!(endpoint(Some(&text.to_owned())), want);
        }
    }
}
