//! The command that is to be run after a refusal, whole.

use std::path::PathBuf;

use clap::ValueEnum as _;
use machine_config::{KubernetesVersion, Role};
use machine_import::{Membership, Refused};

use super::Tool;
use super::folder::Folder;
use crate::args::KubeadmArgs;
use crate::command;
use crate::output::word;

/// The cluster that nobody named.
pub(super) const UNNAMED: &str = "kubernetes";

/// Secrets that the machine's config goes with and that nobody can make now.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) why: String,
    /// What has to be run before.
    before: Option<&'static str>,
    /// Where they are then.
    file: Option<&'static str>,
}

/// What is missing of the cluster's secrets, if anything.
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
        // New ones would make another cluster.
        return Some(Wanted {
            why: format!(
                "{} has machines of the cluster, and not its secrets: name those that they were made with",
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
                "a new cluster has no control plane machine: import one into {folder} first, or name the cluster's secrets"
            )
        } else {
            format!(
                "a JoinConfiguration is of a machine of a cluster that is there, and {folder} has no secrets of one"
            )
        };
        return Some(Wanted {
            why,
            before: None,
            file,
        });
    }
    membership.external_etcd.then(|| Wanted {
        why: "an etcd outside the cluster wants a client's certificate, and secrets that are made now have none".to_owned(),
        before: Some(
            "machinectl gen secrets -o secrets.yaml --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE",
        ),
        file: Some("secrets.yaml"),
    })
}

/// The words that the problems ask for; none where those are not all.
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
            // Of a new cluster nobody can guess it.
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

/// What the cluster is called already, or nearly; else as its folder.
fn name(membership: &Membership, args: &KubeadmArgs, others: &Folder) -> String {
    let folder = || {
        let folder = args.place.output.as_ref()?.file_name()?;
        machine_import::cluster_name(folder.to_str()?)
    };
    let known = others.cluster.clone();
    let known = known.or_else(|| membership.cluster.clone()).or_else(folder);
    known.unwrap_or_else(|| "NAME".to_owned())
}

/// This command again with further words, after what has to be run before.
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
