//! `render`: every file that a machine would write, and every object that it would put into the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::{IpNet, MachineConfig};
use machine_pki::REDACTED;
use machine_plan::address::choose_node_ip;
use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use machine_plan::files::RenderedFile;
use machine_plan::render::to_yaml;
use serde_json::Value;

use crate::args::RenderArgs;
use crate::documents::{self, Document};
use crate::failure::Failure;
use crate::files::{self, Access};

/// An address of the range for documentation: nobody has it.
pub(super) const NOBODYS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

/// What the cluster's objects are called, beside the machine's folders.
const OBJECTS: &str = "objects.yaml";

/// Stands for the interface that has the machine's address.
const NOBODYS_INTERFACE: &str = "eth0";

/// Renders documents.
pub(super) fn run(args: &RenderArgs) -> Result<(), Failure> {
    let documents = documents::read(&args.documents.all(), args.documents.secrets.as_deref())?;
    let mut names = BTreeSet::new();
    let twice = documents
        .iter()
        .find(|document| !names.insert(document.hostname()));
    if let Some(twice) = twice.filter(|_| args.output.is_some()) {
        let message = format!("two of the machines are called {}", twice.hostname());
        return Err(Failure::usage(message)
            .next("render them one after the other, each into its own folder"));
    }
    for document in documents {
        let desired = desired(args, &document)?;
        let mut files: Vec<RenderedFile> = desired.files().cloned().collect();
        files.sort_by(|a, b| a.path.cmp(&b.path));
        let objects = objects(args, &desired.objects.wanted);
        match &args.output {
            Some(folder) => write(args, &folder.join(document.hostname()), &files, &objects)?,
            None => print(args, &document.hostname(), &files, &objects)?,
        }
    }
    Ok(())
}

fn desired(args: &RenderArgs, document: &Document) -> Result<Desired, Failure> {
    let config = &document.bundle.config;
    let secrets = document.bundle.secrets.as_ref().ok_or_else(|| {
        Failure::usage(format!("{}: it holds no secrets", document.path.display()))
            .next("name the cluster's secrets: --secrets FILE")
    })?;
    let address = node_ip(args, config);
    let facts = HostFacts {
        interface: Some(NOBODYS_INTERFACE.to_owned()),
        ..HostFacts::at(address)
    };
    Ok(Desired::new(config, secrets, &facts, None, None))
}

/// As one manifest, in the order in which they are applied; empty where the machine applies none.
fn objects(args: &RenderArgs, objects: &[Value]) -> String {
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
    if let Some(known) = given.or_else(|| written(config)) {
        return known;
    }
    let interfaces = &config.network().interfaces;
    let fixed = interfaces
        .iter()
        .all(|one| !one.dhcp && !one.addresses.is_empty());
    let how = if fixed && !interfaces.is_empty() {
        "chooses one of its addresses for the node"
    } else {
        "learns its address"
    };
    crate::tell!(
        "note: {} {how} when it runs; {NOBODYS} stands for it (--node-ip)",
        config.hostname()
    );
    NOBODYS
}

/// The node's address where the config leaves no choice.
fn written(config: &MachineConfig) -> Option<IpAddr> {
    let interfaces = &config.network().interfaces;
    let all = interfaces.iter().flat_map(|one| &one.addresses);
    let all: Vec<IpAddr> = all.map(IpNet::addr).collect();
    let chosen = choose_node_ip(config, &all)?;
    let rivals = all.iter().filter(|ip| ip.is_ipv4() == chosen.is_ipv4());
    let alone = rivals.count() == 1 && !interfaces.iter().any(|one| one.dhcp);
    (alone || !config.node_ip_subnets().is_empty()).then_some(chosen)
}

fn text<'a>(args: &RenderArgs, file: &'a RenderedFile) -> &'a str {
    if args.show_secrets {
        file.content.expose()
    } else {
        file.content.shown()
    }
}

fn print(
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
        out.push_str(text(args, file).trim_end());
        out.push_str("\n\n");
    }
    if !objects.is_empty() {
        out.push_str(&format!(
            "# {hostname}: objects in the cluster\n{objects}\n"
        ));
    }
    files::print(&out)
}

fn write(
    args: &RenderArgs,
    folder: &Path,
    files: &[RenderedFile],
    objects: &str,
) -> Result<(), Failure> {
    for file in files {
        let access = if file.mode & 0o077 == 0 {
            Access::Owner
        } else {
            Access::Everyone
        };
        let path = folder.join(file.path.trim_start_matches('/'));
        files::write(&path, text(args, file).as_bytes(), access)?;
    }
    crate::tell!("wrote {} files below {}", files.len(), folder.display());
    let manifest = folder.join(OBJECTS);
    if !objects.is_empty() {
        files::write(&manifest, objects.as_bytes(), Access::Owner)?;
        crate::tell!("wrote the cluster's objects to {}", manifest.display());
    }
    let mut more = Vec::new();
    others(
        folder,
        &|path| {
            let ours = path == manifest && !objects.is_empty();
            ours || files
                .iter()
                .any(|file| folder.join(file.path.trim_start_matches('/')) == path)
        },
        &mut more,
    );
    if let Some(first) = more.first() {
        crate::tell!(
            "warning: {} more there are not of this config, {} first: remove the folder before rendering anew",
            more.len(),
            first.display()
        );
    }
    Ok(())
}

/// Files of a folder that are not known, at any depth.
fn others(folder: &Path, known: &impl Fn(&Path) -> bool, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => others(&entry.path(), known, found),
            _ if known(&entry.path()) => {}
            _ => found.push(entry.path()),
        }
    }
}
