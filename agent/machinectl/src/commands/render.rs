//! The `render` command, which shows the files that a machine would write for a config, and the
//! Kubernetes objects that it would apply.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::{IpNet, MachineConfig};
use machine_pki::REDACTED;
use machine_plan::facts::HostFacts;
use machine_plan::network::address::choose_node_ip;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::render::files::RenderedFile;
use machine_plan::render::to_yaml;
use serde_json::Value;

use crate::args::RenderArgs;
use crate::charts::record;
use crate::cluster_file::ClusterFile;
use crate::cluster_file::documents::{self, ConfigDocument, PLACEHOLDER_IP};
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::output::pluralize;

/// The name of the output file for the Kubernetes objects, next to the machine's rendered
/// directories.
const OBJECTS_FILE: &str = "objects.yaml";

/// Stands in for the network interface that has the machine's address.
const PLACEHOLDER_INTERFACE: &str = "eth0";

/// Renders each given config to standard output or to a directory.
pub(super) fn run(args: &RenderArgs) -> Result<(), Failure> {
    if let Some(name) = &args.machine_config {
        return print_merged_config(args, name);
    }
    let documents = documents::read_configs_or_clusters(
        &args.documents.all_files(),
        args.documents.secrets.as_deref(),
        &args.documents.keys(),
        |cluster| check_encrypted_includes(args, cluster),
    )?;
    let mut names = BTreeSet::new();
    let duplicate = documents
        .iter()
        .find(|document| !names.insert(document.hostname()));
    if let Some(duplicate) = duplicate.filter(|_| args.output.is_some()) {
        let message = format!(
            "cannot render into one output directory: more than one config has the hostname {}",
            duplicate.hostname()
        );
        return Err(Failure::usage(message)
            .with_next_step("render the configs separately, each into its own directory"));
    }
    for document in documents {
        let desired = desired_state(args, &document)?;
        let mut files: Vec<RenderedFile> = desired.files().cloned().collect();
        files.sort_by(|a, b| a.path.cmp(&b.path));
        let objects = objects_manifest(args, &desired.objects.wanted);
        match &args.output {
            Some(folder) => {
                write_rendered(args, &folder.join(document.hostname()), &files, &objects)?
            }
            None => print_rendered(args, &document.hostname(), &files, &objects)?,
        }
    }
    Ok(())
}

fn check_encrypted_includes(args: &RenderArgs, cluster: &ClusterFile) -> Result<(), Failure> {
    if args.show_secrets || !cluster.definition.has_encrypted_includes() {
        return Ok(());
    }
    let path = cluster.path.display();
    Err(Failure::usage(format!(
        "{path} includes encrypted files, whose values the rendered files would show"
    ))
    .with_next_step("to render the files in clear text, add --show-secrets"))
}

fn print_merged_config(args: &RenderArgs, name: &str) -> Result<(), Failure> {
    let (source, paths) = (&args.documents, args.documents.all_files());
    let [path] = paths.as_slice() else {
        return Err(
            Failure::usage("--machine-config needs exactly one cluster file")
                .with_next_step("pass only the cluster file, such as cluster.yaml"),
        );
    };
    let mut cluster = ClusterFile::read(path, source.secrets.as_deref(), &source.keys())?;
    check_encrypted_includes(args, &cluster)?;
    if cluster.present_machine(name)?.0.role.is_control_plane()
        && cluster.wanted_charts().next().is_some()
    {
        cluster
            .render_new_charts()
            .map_err(|invalid| invalid.failure)?;
        crate::tell!(
            "note: the charts have newly generated passwords and certificates; do not send this config to an existing cluster"
        );
    }
    let text = cluster.present_machine(name)?.1.text.expose();
    if args.show_secrets {
        return files::print_to_stdout(text);
    }
    let bundle = machine_config::parse_and_validate(text.as_bytes())
        .map_err(|_| Failure::failed("cannot parse a rendered config again"))?;
    files::print_to_stdout(&record::redact(&bundle.redacted_yaml()))
}

fn desired_state(args: &RenderArgs, document: &ConfigDocument) -> Result<DesiredState, Failure> {
    let config = &document.bundle.config;
    let secrets = document.bundle.secrets.as_ref().ok_or_else(|| {
        Failure::usage(format!(
            "{} contains no cluster secrets",
            document.path.display()
        ))
        .with_next_step("specify the cluster's secrets with --secrets FILE")
    })?;
    let address = node_ip(args, config);
    let facts = HostFacts {
        interface: Some(PLACEHOLDER_INTERFACE.to_owned()),
        subnets: link_subnets(config, address),
        ..HostFacts::with_node_ip(address)
    };
    Ok(DesiredState::new(config, secrets, &facts, None, None))
}

/// Returns the static subnets of the interface that has the node IP. If the config does not assign
/// that address, a /24 or /64 stands in, so that the firewall rules for node subnets are rendered.
fn link_subnets(config: &MachineConfig, node_ip: IpAddr) -> Vec<IpNet> {
    for interface in &config.network().interfaces {
        if interface.addresses.iter().any(|net| net.addr() == node_ip) {
            return interface.addresses.iter().map(IpNet::trunc).collect();
        }
    }
    let prefix_len = if node_ip.is_ipv4() { 24 } else { 64 };
    let placeholder = IpNet::new(node_ip, prefix_len);
    placeholder.iter().map(IpNet::trunc).collect()
}

/// Formats the Kubernetes objects as one YAML manifest, in the order in which they are applied.
/// Returns an empty string if there are no objects.
fn objects_manifest(args: &RenderArgs, objects: &[Value]) -> String {
    let shown = objects.iter().map(|object| {
        let mut object = object.clone();
        if !args.show_secrets && object["kind"] == "Secret" {
            for part in ["data", "stringData"] {
                let values = object.get_mut(part).and_then(Value::as_object_mut);
                for value in values.into_iter().flat_map(serde_json::Map::values_mut) {
                    *value = REDACTED.into();
                }
            }
        }
        to_yaml(&object)
    });
    shown.collect::<Vec<_>>().join("---\n")
}

fn node_ip(args: &RenderArgs, config: &MachineConfig) -> IpAddr {
    let given = args.node_ip.or(config.kubelet().node_ip);
    if let Some(ip) = given.or_else(|| static_node_ip(config)) {
        return ip;
    }
    let interfaces = &config.network().interfaces;
    let fixed = interfaces
        .iter()
        .all(|interface| !interface.dhcp && !interface.addresses.is_empty());
    let how = if fixed && !interfaces.is_empty() {
        "chooses its node IP from its addresses"
    } else {
        "learns its IP address"
    };
    crate::tell!(
        "note: {} {how} at runtime; using {PLACEHOLDER_IP} as a placeholder (override with --node-ip)",
        config.hostname()
    );
    PLACEHOLDER_IP
}

/// Returns the node IP if the config's static addresses determine it unambiguously.
fn static_node_ip(config: &MachineConfig) -> Option<IpAddr> {
    let interfaces = &config.network().interfaces;
    let all = interfaces.iter().flat_map(|interface| &interface.addresses);
    let all: Vec<IpAddr> = all.map(IpNet::addr).collect();
    let chosen = choose_node_ip(config, &all)?;
    let candidates = all.iter().filter(|ip| ip.is_ipv4() == chosen.is_ipv4());
    let unambiguous = candidates.count() == 1 && !interfaces.iter().any(|interface| interface.dhcp);
    (unambiguous || !config.node_ip_subnets().is_empty()).then_some(chosen)
}

fn file_text<'a>(args: &RenderArgs, file: &'a RenderedFile) -> &'a str {
    if args.show_secrets {
        file.content.expose()
    } else {
        file.content.redacted()
    }
}

fn print_rendered(
    args: &RenderArgs,
    hostname: &str,
    files: &[RenderedFile],
    objects: &str,
) -> Result<(), Failure> {
    let mut out = String::new();
    for file in files {
        out.push_str(&format!(
            "# {hostname}: {} (mode {:04o})\n",
            file.path, file.mode
        ));
        out.push_str(file_text(args, file).trim_end());
        out.push_str("\n\n");
    }
    if !objects.is_empty() {
        out.push_str(&format!(
            "# {hostname}: objects in the cluster\n{objects}\n"
        ));
    }
    files::print_to_stdout(&out)
}

fn write_rendered(
    args: &RenderArgs,
    folder: &Path,
    files: &[RenderedFile],
    objects: &str,
) -> Result<(), Failure> {
    for file in files {
        let access = if file.mode & 0o077 == 0 {
            FilePermissions::Owner
        } else {
            FilePermissions::Everyone
        };
        let path = folder.join(file.path.trim_start_matches('/'));
        files::write_atomically(&path, file_text(args, file).as_bytes(), access)?;
    }
    crate::tell!("wrote {} files under {}", files.len(), folder.display());
    let manifest = folder.join(OBJECTS_FILE);
    if !objects.is_empty() {
        files::write_atomically(&manifest, objects.as_bytes(), FilePermissions::Owner)?;
        crate::tell!(
            "wrote the cluster's rendered Kubernetes manifests to {}",
            manifest.display()
        );
    }
    let mut stale = Vec::new();
    find_stale_files(
        folder,
        &|path| {
            let ours = path == manifest && !objects.is_empty();
            ours || files
                .iter()
                .any(|file| folder.join(file.path.trim_start_matches('/')) == path)
        },
        &mut stale,
    );
    if let Some(first) = stale.first() {
        crate::tell!(
            "warning: the output directory has {} that this config did not produce, such as {}; delete the directory before rendering again",
            pluralize(stale.len(), "other file"),
            first.display()
        );
    }
    Ok(())
}

/// Recursively collects the files under `folder` for which `is_expected` returns `false`.
fn find_stale_files(folder: &Path, is_expected: &impl Fn(&Path) -> bool, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => find_stale_files(&entry.path(), is_expected, found),
            _ if is_expected(&entry.path()) => {}
            _ => found.push(entry.path()),
        }
    }
}
