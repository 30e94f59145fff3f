//! Builds the complete corrected command line to suggest after a failed import.

use std::path::PathBuf;

use clap::ValueEnum as _;
use machine_config::{KubernetesVersion, Role};
use machine_import::{Membership, Refused};

use super::Tool;
use super::folder::Folder;
use crate::args::KubeadmArgs;
use crate::command;
use crate::output::word;

/// The cluster name used when neither the input nor the command line sets one.
pub(super) const UNNAMED: &str = "kubernetes";

/// Explains why an import needs existing cluster secrets instead of generating new ones.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) why: String,
    /// A command that must run first to create the secrets.
    before: Option<&'static str>,
    /// The value to suggest for `--secrets`.
    file: Option<&'static str>,
}

/// Returns `Some` if the import needs cluster secrets that were not supplied and cannot be
/// generated.
pub(super) fn wanted(
    args: &KubeadmArgs,
    membership: &Membership,
    others: &Folder,
) -> Option<Wanted> {
    let name = args.name.as_ref().or(membership.cluster.as_ref());
    let named = || PathBuf::from(name.map_or(UNNAMED, String::as_str));
    let folder = args.place.output.clone().unwrap_or_else(named);
    if args.place.secrets.is_some() || folder.join("secrets.yaml").symlink_metadata().is_ok() {
        return None;
    }
    let file = Some("FILE");
    if others.like.is_some() {
        // New secrets would create a different cluster.
        return Some(Wanted {
            why: format!(
                "{} contains machine configs but no secrets.yaml: specify the secrets that those configs were generated with",
                folder.display()
            ),
            before: None,
            file,
        });
    }
    let worker = membership.role == Some(Role::Worker);
    if worker || membership.joins {
        let folder = folder.display();
        let why = if worker {
            format!(
                "a new cluster needs a control plane machine: import a control plane into {folder} first, or specify the cluster's secrets"
            )
        } else {
            format!(
                "a JoinConfiguration describes a machine that joins an existing cluster, but {folder} contains no cluster secrets"
            )
        };
        return Some(Wanted {
            why,
            before: None,
            file,
        });
    }
    membership.external_etcd.then(|| Wanted {
        why: "an external etcd requires a client certificate, which automatically generated secrets do not include".to_owned(),
        before: Some(
            "machinectl gen secrets -o secrets.yaml --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE",
        ),
        file: Some("secrets.yaml"),
    })
}

/// Returns the flags, with suggested values, that would fix the import's problems. Returns `None`
/// if any problem cannot be fixed with a flag.
pub(super) fn asked(refused: &Refused, args: &KubeadmArgs, others: &Folder) -> Option<Vec<String>> {
    let mut asked = Vec::new();
    for problem in &refused.problems {
        let hint = problem.problem.hint.as_deref()?;
        let said = |flag: &str| {
            let mut words = hint.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
            words.any(|word| word == flag)
        };
        let mut flags = ["--role"].into_iter().chain(machine_import::KUBEADM_FLAGS);
        let flag = flags.find(|flag| said(flag))?;
        let value = match flag {
            "--role" => "controlplane".to_owned(),
            "--hostname" if refused.membership.role == Some(Role::Worker) => others.free("w"),
            "--hostname" => others.free("cp"),
            "--name" => name(&refused.membership, args, others),
            "--kubernetes-version" => KubernetesVersion::NEWEST.to_string(),
            "--image" => "embedded".to_owned(),
            "--pod-subnet" => refused.pod_subnet.clone(),
            // A new cluster's endpoint cannot be guessed, so a placeholder is used.
            _ => others
                .endpoint
                .clone()
                .unwrap_or_else(|| "ADDRESS".to_owned()),
        };
        let word = format!("{flag} {value}");
        if !asked.contains(&word) {
            asked.push(word);
        }
    }
    Some(asked)
}

/// Suggests a cluster name, from the existing configs, the input, or the name of the output
/// directory, in that order.
fn name(membership: &Membership, args: &KubeadmArgs, others: &Folder) -> String {
    let folder = || {
        let folder = args.place.output.as_ref()?.file_name()?;
        machine_import::cluster_name(folder.to_str()?)
    };
    let known = others.cluster.clone();
    let known = known.or_else(|| membership.cluster.clone()).or_else(folder);
    known.unwrap_or_else(|| "NAME".to_owned())
}

/// Rebuilds the import command line with extra flags, preceded by any command that must run first.
pub(super) fn whole_command(
    args: &KubeadmArgs,
    tool: &Tool,
    asked: &[String],
    wanted: &Wanted,
) -> String {
    let mut command = vec![command!("machinectl import {}", tool.name)];
    command.extend(
        args.files
            .iter()
            .map(|file| word(&file.display().to_string())),
    );
    let given = [
        ("--hostname", &args.hostname),
        ("--name", &args.name),
        ("--endpoint", &args.endpoint),
        ("--kubernetes-version", &args.kubernetes_version),
        ("--image", &args.image),
        ("--network-addon", &args.network_addon),
        ("--pod-subnet", &args.pod_subnet),
        ("--virtual-ip", &args.virtual_ip),
    ];
    for (flag, value) in given {
        let again = asked
            .iter()
            .any(|word| word.split(' ').next() == Some(flag));
        if let Some(value) = value.as_ref().filter(|_| !again) {
            command.push(format!("{flag} {}", word(value)));
        }
    }
    let role = args
        .role
        .filter(|_| !asked.iter().any(|word| word.starts_with("--role")));
    if let Some(role) = role.and_then(|role| role.to_possible_value()) {
        command.push(format!("--role {}", role.get_name()));
    }
    command.extend(
        args.brought
            .iter()
            .map(|text| format!("--file {}", word(text))),
    );
    command.extend(asked.iter().cloned());
    command.extend(wanted.file.map(|file| format!("--secrets {file}")));
    for (flag, path) in [
        ("--secrets", &args.place.secrets),
        ("-o", &args.place.output),
    ] {
        if let Some(path) = path {
            command.push(format!("{flag} {}", word(&path.display().to_string())));
        }
    }
    if args.place.force {
        command.push("--force".to_owned());
    }
    let command = command.join(" ");
    match wanted.before {
        Some(before) => format!("{before} && {command}"),
        None => command,
    }
}
