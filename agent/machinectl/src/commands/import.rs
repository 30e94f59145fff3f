//! The `import` subcommands, which convert a kubeadm or Talos config into a machine config.
//!
//! `folder` reads the cluster's existing configs from the output directory, and `retry` builds the
//! corrected command to suggest after a failed import.

mod folder;
mod next;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::generate as make;
use machine_config::{ClusterSecrets, KubernetesVersion, MachineConfig, NetworkAddon, Role};
use machine_import::{Imported, Refused, Source, Words};

use self::folder::Folder;
use self::next::{asked, wanted, whole_command};
use super::generate::{checks, cluster_secrets, told};
use crate::args::{ImportCommand, KubeadmArgs, MachineRole};
use crate::command;
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, Access};

/// Runs an `import` subcommand.
pub(super) fn run(command: ImportCommand) -> Result<(), Failure> {
    match command {
        ImportCommand::Kubeadm(args) => one(&args, &KUBEADM),
        ImportCommand::Talos(args) => one(&(*args).into(), &TALOS),
    }
}

/// A tool whose config can be imported: kubeadm or Talos.
struct Tool {
    name: &'static str,
    documents: &'static str,
    import: fn(&[Source], &Words) -> Result<Imported, Refused>,
}

const KUBEADM: Tool = Tool {
    name: "kubeadm",
    documents: "the kubeadm config",
    import: machine_import::kubeadm,
};
const TALOS: Tool = Tool {
    name: "talos",
    documents: "the Talos machine config",
    import: machine_import::talos,
};

/// Imports the config of one machine and writes it to the output directory, or to standard output.
fn one(args: &KubeadmArgs, tool: &Tool) -> Result<(), Failure> {
    let sources = sources(&args.files)?;
    if args.place.output.as_deref() == Some(Path::new("-")) {
        let Some(path) = &args.place.secrets else {
            return Err(Failure::usage("printing the config to standard output requires the cluster's secrets, because the cluster ID is derived from them")
                .next("add --secrets FILE; create the file with machinectl gen secrets"));
        };
        let imported = imported(
            &sources,
            args,
            tool,
            &documents::read_secrets(path)?,
            &Folder::default(),
        )?;
        list(&imported);
        return files::print(&imported.config);
    }
    // Import once with a placeholder cluster ID, to report problems before any secrets or files are
    // created.
    let nobodys = || "00000000".to_owned();
    let folder = match &args.place.output {
        Some(folder) => folder.clone(),
        None => {
            let words = words(args, nobodys(), &Folder::default())?;
            named_after((tool.import)(&sources, &words))
        }
    };
    let others = Folder::read(&folder, args.hostname.as_deref());
    let first = read(&sources, args, tool, nobodys(), &others)?;
    let config = config(&first)?;
    let (hostname, role) = (config.hostname().as_str(), config.role());
    if hostname == "secrets" {
        let message = "a machine cannot be named `secrets`: its config would overwrite secrets.yaml";
        return Err(Failure::usage(message).next("choose another name with --hostname"));
    }
    let path = folder.join(format!("{hostname}.yaml"));
    if !args.place.force && path.symlink_metadata().is_ok() {
        return Err(Failure::usage(format!("{} already exists", path.display()))
            .next("choose another directory with -o, or pass --force to replace the file"));
    }
    if let Some(wanted) = wanted(args, &first.membership, &others) {
        let next = whole_command(args, tool, &[], &wanted);
        return Err(Failure::usage(wanted.why).next(next));
    }
    let kept = folder.join("secrets.yaml");
    let (text, mut secrets) = cluster_secrets(args.place.secrets.as_deref(), &kept)?;
    let imported = imported(&sources, args, tool, &secrets, &others)?;
    let added = imported.credentials.add_to(&mut secrets);
    let text = text.map(|_| make::write_secrets(&secrets));
    let config_text = imported.config.clone();
    let documents = make::with_secrets(config_text, &secrets, SystemTime::now()).map_err(told)?;
    // Print the skipped settings first: they may explain why a later check fails.
    list(&imported);
    for warning in machine_config::warnings(&config) {
        crate::tell!("warning: {warning}");
    }
    let version = config.configured_version();
    if !version.at_least(KubernetesVersion::OLDEST_SUPPORTED_MINOR) {
        let today = [format!(
            "--kubernetes-version {}",
            KubernetesVersion::NEWEST
        )];
        let again = whole_command(args, tool, &today, &next::Wanted::default());
        let force = if args.place.force { "" } else { " --force" };
        crate::tell!("note: to use a Kubernetes version that the OS images include: {again}{force}");
    }
    if text.is_none() && !added.is_empty() {
        let named = args.place.secrets.as_ref().unwrap_or(&kept);
        crate::tell!(
            "note: {} in the ClusterSecrets came from the input and were added only to the config of {hostname}; add them to {} so that other machines get them too",
            added.join(" and "),
            named.display()
        );
    }
    if text.is_some() || args.place.secrets.is_some() {
        decided(args, tool, &config);
    }
    checks::of_one_cluster(&folder, std::slice::from_ref(&documents), args.place.force)?;
    files::folder(&folder, Access::Owner)?;
    if let Some(text) = &text {
        files::write_new(&kept, text.expose().as_bytes(), Access::Owner, false)?;
        crate::tell!(
            "wrote {} (keep it safe: it gives full control of the cluster)",
            kept.display()
        );
    }
    let stream = documents.stream();
    files::set_aside(&path, stream.expose().as_bytes())?;
    files::write(&path, stream.expose().as_bytes(), Access::Owner)?;
    crate::tell!("wrote {} ({role})", path.display());
    if text.is_some() {
        let add = command!(
            "machinectl context add {} --secrets {} -n {}=ADDRESS",
            config.cluster_name(),
            kept.display(),
            hostname
        );
        crate::tell!("next: {add}");
    }
    Ok(())
}

fn sources(files: &[PathBuf]) -> Result<Vec<Source>, Failure> {
    let read = |path: &PathBuf| {
        Ok(Source {
            name: path.display().to_string(),
            bytes: files::read(path)?,
        })
    };
    files.iter().map(read).collect()
}

/// Returns the default output directory, named after the cluster. The name is available even if the
/// import failed.
fn named_after(tried: Result<Imported, Refused>) -> PathBuf {
    let membership = match tried {
        Ok(imported) => imported.membership,
        Err(refused) => refused.membership,
    };
    PathBuf::from(membership.cluster.as_deref().unwrap_or(next::UNNAMED))
}

/// Prints notes on the defaults chosen for the pod network and the API endpoint, which kubeadm
/// leaves to other tools.
fn decided(args: &KubeadmArgs, tool: &Tool, config: &MachineConfig) {
    if args.network_addon.is_none() && *config.network_addon() == NetworkAddon::Bridge {
        let ranges: Vec<_> = config
            .pod_subnets()
            .iter()
            .map(ToString::to_string)
            .collect();
        crate::tell!(
            "note: using the built-in pod network with subnet {}; pass --network-addon none if you install Calico, Cilium or another CNI plugin",
            ranges.join(",")
        );
    }
    // A Talos config specifies its own virtual IP, so the rest applies only to kubeadm.
    if tool.name != KUBEADM.name {
        return;
    }
    let endpoint = config.control_plane_endpoint().ip();
    let own = config.kubelet().node_ip;
    let others = |ip: &IpAddr| !ip.is_loopback() && own != Some(*ip);
    if let Some(ip) = endpoint.filter(others)
        && config.role().is_control_plane()
        && config.virtual_ip().is_none()
        && !config.control_planes().contains(&ip)
    {
        let turns = format!(
            "--virtual-ip {ip}, so that the address fails over between the control planes, as with kube-vip or keepalived"
        );
        match own {
            Some(own) => crate::tell!(
                "warning: the endpoint {ip} is not this machine's address ({own}): it must belong to a load balancer; otherwise pass {turns}"
            ),
            // The input does not contain the machine's address.
            None => crate::tell!(
                "note: the endpoint {ip} is assumed to be this machine's address or a load balancer's; if it is neither, pass {turns}"
            ),
        }
    }
}

fn words(args: &KubeadmArgs, cluster_id: String, others: &Folder) -> Result<Words, Failure> {
    let mut files = BTreeMap::new();
    for text in &args.brought {
        let Some((path, file)) = text.split_once('=') else {
            return Err(Failure::usage(format!("--file {text} is not in the form PATH=FILE"))
                .next("write PATH=FILE, where PATH is the path on the old machine and FILE is the local copy"));
        };
        files.insert(path.to_owned(), files::read_text(Path::new(file))?);
    }
    Ok(Words {
        cluster_id,
        name: args.name.clone(),
        endpoint: args.endpoint.clone(),
        hostname: args.hostname.clone(),
        role: args.role.map(|role| match role {
            MachineRole::Controlplane => Role::ControlPlane,
            MachineRole::Worker => Role::Worker,
        }),
        kubernetes_version: args.kubernetes_version.clone(),
        image: args.image.clone(),
        network_addon: args.network_addon.clone(),
        pod_subnet: args.pod_subnet.clone(),
        virtual_ip: args.virtual_ip.clone(),
        files,
        like: others.like.clone(),
        was: others.was,
    })
}

fn imported(
    sources: &[Source],
    args: &KubeadmArgs,
    tool: &Tool,
    secrets: &ClusterSecrets,
    others: &Folder,
) -> Result<Imported, Failure> {
    let id = make::cluster_id(secrets);
    let id = id.map_err(|error| Failure::failed(format!("cannot read the machine CA: {error}")))?;
    read(sources, args, tool, id, others)
}

fn read(
    sources: &[Source],
    args: &KubeadmArgs,
    tool: &Tool,
    cluster_id: String,
    others: &Folder,
) -> Result<Imported, Failure> {
    (tool.import)(sources, &words(args, cluster_id, others)?).map_err(|refused| {
        // Report missing secrets together with the other problems.
        let wanted = wanted(args, &refused.membership, others);
        let count = refused.problems.len() + usize::from(wanted.is_some());
        let mut text = match count {
            1 => format!("{}: 1 problem", tool.documents),
            count => format!("{}: {count} problems", tool.documents),
        };
        for problem in &refused.problems {
            text.push_str(&format!("\n  {problem}"));
        }
        if let Some(wanted) = &wanted {
            text.push_str(&format!("\n  {} (--secrets)", wanted.why));
        }
        let wanted = wanted.unwrap_or_default();
        let failure = Failure::refused(text);
        match asked(&refused, args, others) {
            Some(asked) => failure.next(whole_command(args, tool, &asked, &wanted)),
            None => failure,
        }
    })
}

fn config(imported: &Imported) -> Result<MachineConfig, Failure> {
    let bundle = machine_config::read(imported.config.as_bytes());
    let bundle = bundle.map_err(|problems| Failure::refused(problems.to_string()))?;
    Ok(bundle.config)
}

/// Prints the input settings that were not imported, and notes on settings that were imported with
/// a change.
fn list(imported: &Imported) {
    match imported.left.len() {
        0 => {}
        1 => crate::tell!("1 setting has no equivalent and was not imported:"),
        count => crate::tell!("{count} settings have no equivalent and were not imported:"),
    }
    for finding in &imported.left {
        crate::tell!("  {finding}");
    }
    for finding in &imported.notes {
        crate::tell!("note: {finding}");
    }
}
