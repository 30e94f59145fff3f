//! `gen config`.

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

/// The machines that are named.
#[derive(Default)]
struct Nodes {
    described: Vec<NodeDescription>,
    /// Those whose address is known.
    known: Vec<Node>,
    /// Where control planes are, as far as that is known.
    control_planes: Vec<String>,
    /// Everybody's address, where it is one.
    addresses: Vec<(String, Role, IpAddr)>,
    /// Where machines of role `etcd` are, also those that there are already.
    etcd_members: Vec<String>,
}

/// `HOSTNAME` or `HOSTNAME=ADDRESS`.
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
                "{} and {} are at the same address",
                other.name,
                target.label()
            );
            return Err(Failure::usage(message).next("give each machine its own"));
        }
        if args.virtual_ip.as_ref() == Some(&target.host) {
            return Err(checks::at_virtual_ip(target.label()));
        }
        if role == Role::Etcd && target.name.is_none() {
            return Err(
                Failure::usage(format!("--etcd-nodes {text} has no address"))
                    .next("write HOSTNAME=ADDRESS: the cluster's machines find its etcd there"),
            );
        }
        nodes.described.push(NodeDescription {
            hostname: target.label().to_owned(),
            role,
        });
        if target.name.is_some() {
            nodes.known.push(target.as_node());
        }
        // A name would have to be looked up, and may lead elsewhere by then; behind another port is another address.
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
        // Updates of the system bring other patches; a registry has an image for each.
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

/// With Kubernetes' port where none is given. What makes no sense is refused with the whole document.
fn endpoint(text: Option<&String>) -> String {
    let text = text.map_or("", String::as_str);
    let read = text.parse::<Endpoint>();
    read.map_or_else(|_| text.to_owned(), |endpoint| endpoint.to_string())
}

/// Makes the configs of machines, and a cluster's secrets with its first ones.
pub(super) fn run(args: &GenConfigArgs) -> Result<(), Failure> {
    let folder = args
        .output
        .clone()
        .unwrap_or_else(|| PathBuf::from(&args.name));
    if folder == Path::new("-") {
        return Err(
            Failure::usage("-o is a folder: a cluster has several configs")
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
        let message = "no machine can be called secrets: its config would replace secrets.yaml";
        return Err(Failure::usage(message));
    }
    let kept = folder.join("secrets.yaml");
    let (text, secrets) = cluster_secrets(args.secrets.as_deref(), &kept)?;
    if text.is_some() && args.control_planes.is_empty() {
        return Err(Failure::usage("a new cluster has no control plane machine")
            .next("add --control-planes, or --secrets with those of the cluster to join"));
    }
    let like = if args.force {
        // What is replaced says nothing any more.
        None
    } else {
        checks::like(&folder, &secrets)
    };
    check_endpoint(args, like.is_some(), &addresses)?;
    let members = match args.etcd_endpoints.len() + nodes.etcd_members.len() {
        // Of a cluster that grows only some of its machines are here.
        0 if text.is_none() => 0,
        0 => args.control_planes.len(),
        elsewhere => elsewhere,
    };
    let mut nodes = nodes;
    // Who joins later looks for the others too, and is told where they are. What is replaced says nothing any more.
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
    // Look before writing: half a folder is harder to repair than none.
    for node in &documents {
        let path = folder.join(format!("{}.yaml", node.hostname));
        if !args.force && path.symlink_metadata().is_ok() {
            return Err(Failure::usage(format!("{} exists already", path.display()))
                .next("name only the machines that are new; --force makes all of these anew, and keeps the old files"));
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
            "wrote {} (keep it safe: it is the whole cluster)",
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

/// `like`: whether a config in the folder says it.
fn check_endpoint(
    args: &GenConfigArgs,
    like: bool,
    addresses: &[(String, Role, IpAddr)],
) -> Result<(), Failure> {
    if args.endpoint.is_none() && args.virtual_ip.is_none() && !like {
        return Err(Failure::usage("where everyone reaches the Kubernetes API is not said")
            .next("--endpoint HOST, or --virtual-ip ADDRESS for one that control planes hold by turns"));
    }
    let endpoint = endpoint(args.endpoint.as_ref());
    checks::endpoint(&endpoint, addresses);
    let address = endpoint.parse::<Endpoint>().is_ok_and(|e| e.ip().is_some());
    if args.control_planes.len() > 1 && args.virtual_ip.is_none() && address {
        crate::tell!(
            "warning: the endpoint has to lead to a control plane that runs: {endpoint} should be a \
             load balancer's; or let them hold an address by turns, --virtual-ip ADDRESS"
        );
    }
    Ok(())
}

/// What was decided, for whoever said little, and the next step.
fn summary(folder: &Path, made: &[NodeDocuments], like: Option<&Path>) -> Result<(), Failure> {
    let Some(first) = made.first() else {
        return Ok(());
    };
    let told = |problems| Failure::failed(format!("read a new config: {problems}"));
    let config = machine_config::read(first.config.as_bytes())
        .map_err(told)?
        .config;
    let joined = |nets: &[IpNet]| {
        let texts: Vec<_> = nets.iter().map(ToString::to_string).collect();
        texts.join(",")
    };
    let network = match config.network_addon() {
        NetworkAddon::Bridge => "by the built-in network",
        NetworkAddon::None => "by a network that you install",
        NetworkAddon::Manifests(_) => "by the manifests' network",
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
        like.map_or_else(String::new, |path| format!(", as in {}", path.display())),
    );
    let name = &first.hostname;
    let path = folder.join(format!("{name}.yaml"));
    let apply = command!("machinectl apply-config -n {} -f {}", name, path.display());
    let bootstrap = match like {
        Some(_) => String::new(),
        None => command!(", then machinectl bootstrap -n {}", name),
    };
    crate::tell!("next: {apply}, or install where it starts from a medium{bootstrap}");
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
