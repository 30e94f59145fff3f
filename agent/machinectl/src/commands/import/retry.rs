//! Builds the complete corrected command line to suggest after a failed import.

use std::path::PathBuf;

use clap::ValueEnum as _;
use machine_cluster::shell::shell_quote;
use machine_config::{KubernetesVersion, Role};
use machine_import::{ImportError, ImportedClusterAndRole};

use super::SourceTool;
use super::folder::ExistingConfigs;
use crate::args::ImportKubeadmArgs;
use crate::command;

/// The cluster name used when neither the input nor the command line sets one.
pub(super) const DEFAULT_CLUSTER_NAME: &str = "kubernetes";

/// Explains why an import needs existing cluster secrets instead of generating new ones.
#[derive(Default)]
pub(super) struct ExistingSecretsRequiredReason {
    pub(super) why: String,
    /// A command that must run first to create the secrets.
    prerequisite: Option<&'static str>,
    /// The value to suggest for `--secrets`.
    file: Option<&'static str>,
}

/// Returns `Some` if the import needs cluster secrets that were not supplied and cannot be
/// generated.
pub(super) fn missing_secrets_reason(
    args: &ImportKubeadmArgs,
    membership: &ImportedClusterAndRole,
    existing: &ExistingConfigs,
) -> Option<ExistingSecretsRequiredReason> {
    let name = args.name.as_ref().or(membership.cluster.as_ref());
    let named = || PathBuf::from(name.map_or(DEFAULT_CLUSTER_NAME, String::as_str));
    let folder = args.place.output.clone().unwrap_or_else(named);
    if args.place.secrets.is_some() || folder.join("secrets.yaml").symlink_metadata().is_ok() {
        return None;
    }
    let file = Some("FILE");
    if existing.template.is_some() {
        // New secrets would create a different cluster.
        return Some(ExistingSecretsRequiredReason {
            why: format!(
                "{} contains machine configs but no secrets.yaml: specify the secrets that those configs were generated with",
                folder.display()
            ),
            prerequisite: None,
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
        return Some(ExistingSecretsRequiredReason {
            why,
            prerequisite: None,
            file,
        });
    }
    membership
        .external_etcd
        .then(|| ExistingSecretsRequiredReason {
            why: "an external etcd requires a client certificate, which automatically generated \
                  secrets do not include"
                .to_owned(),
            prerequisite: Some(
                "machinectl gen secrets -o secrets.yaml --etcd-ca FILE --etcd-certificate FILE \
                 --etcd-key FILE",
            ),
            file: Some("secrets.yaml"),
        })
}

/// Returns the flags, with suggested values, that would fix the import's problems. Returns `None`
/// if any problem cannot be fixed with a flag.
pub(super) fn suggested_flags(
    refused: &ImportError,
    args: &ImportKubeadmArgs,
    existing: &ExistingConfigs,
) -> Option<Vec<String>> {
    let mut extra_flags = Vec::new();
    for problem in &refused.problems {
        let hint = problem.problem.hint.as_deref()?;
        let mentions = |flag: &str| {
            let mut words = hint.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
            words.any(|word| word == flag)
        };
        let mut flags = ["--role"]
            .into_iter()
            .chain(machine_import::KUBEADM_IMPORT_OVERRIDE_FLAGS);
        let flag = flags.find(|flag| mentions(flag))?;
        let value = match flag {
            "--role" => "controlplane".to_owned(),
            "--hostname" if refused.membership.role == Some(Role::Worker) => {
                existing.unused_hostname("w")
            }
            "--hostname" => existing.unused_hostname("cp"),
            "--name" => suggested_cluster_name(&refused.membership, args, existing),
            "--kubernetes-version" => KubernetesVersion::NEWEST.to_string(),
            "--image" => "embedded".to_owned(),
            "--pod-subnet" => refused.suggested_pod_subnet.clone(),
            // A new cluster's endpoint cannot be guessed, so a placeholder is used.
            _ => existing
                .endpoint
                .clone()
                .unwrap_or_else(|| "ADDRESS".to_owned()),
        };
        let word = format!("{flag} {value}");
        if !extra_flags.contains(&word) {
            extra_flags.push(word);
        }
    }
    Some(extra_flags)
}

/// Suggests a cluster name, from the existing configs, the input, or the name of the output
/// directory, in that order.
fn suggested_cluster_name(
    membership: &ImportedClusterAndRole,
    args: &ImportKubeadmArgs,
    existing: &ExistingConfigs,
) -> String {
    let folder = || {
        let folder = args.place.output.as_ref()?.file_name()?;
        machine_import::to_valid_cluster_name(folder.to_str()?)
    };
    let name = existing.cluster_name.clone();
    let name = name.or_else(|| membership.cluster.clone()).or_else(folder);
    name.unwrap_or_else(|| "NAME".to_owned())
}

/// Rebuilds the import command line with extra flags, preceded by any command that must run first.
pub(super) fn corrected_command(
    args: &ImportKubeadmArgs,
    tool: &SourceTool,
    extra_flags: &[String],
    missing: &ExistingSecretsRequiredReason,
) -> String {
    let mut command = vec![command!("machinectl import {}", tool.name)];
    command.extend(
        args.files
            .iter()
            .map(|file| shell_quote(&file.display().to_string())),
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
        let overridden = extra_flags
            .iter()
            .any(|word| word.split(' ').next() == Some(flag));
        if let Some(value) = value.as_ref().filter(|_| !overridden) {
            command.push(format!("{flag} {}", shell_quote(value)));
        }
    }
    let role = args
        .role
        .filter(|_| !extra_flags.iter().any(|word| word.starts_with("--role")));
    if let Some(role) = role.and_then(|role| role.to_possible_value()) {
        command.push(format!("--role {}", role.get_name()));
    }
    command.extend(
        args.brought
            .iter()
            .map(|text| format!("--file {}", shell_quote(text))),
    );
    command.extend(extra_flags.iter().cloned());
    command.extend(missing.file.map(|file| format!("--secrets {file}")));
    for (flag, path) in [
        ("--secrets", &args.place.secrets),
        ("-o", &args.place.output),
    ] {
        if let Some(path) = path {
            command.push(format!(
                "{flag} {}",
                shell_quote(&path.display().to_string())
            ));
        }
    }
    if args.place.force {
        command.push("--force".to_owned());
    }
    let command = command.join(" ");
    match missing.prerequisite {
        Some(before) => format!("{before} && {command}"),
        None => command,
    }
}
