//! Reads and validates local machine config files, and combines them with the cluster's secrets.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::{
    ClusterSecrets, ConfigBundle, ConfigValidationError, ConfigValidationErrors, generate,
};
use machine_pki::Secret;

use crate::cluster_file::{self, ClusterFile};
use crate::failure::Failure;
use crate::files::{self, problems_to_failure};
use crate::secrets_file::{self, DecryptedFile, SecretsFile, SecretsKeyArgs};

/// A validated machine config file: the YAML to send to the machine, and its parsed form.
#[derive(Debug)]
pub struct ConfigDocument {
    /// The file that the config was read from.
    pub path: PathBuf,
    /// The YAML stream that is sent to the machine, including any secrets.
    pub stream: Secret,
    /// The parsed config and secrets.
    pub bundle: ConfigBundle,
}

impl ConfigDocument {
    /// Returns the hostname of the machine that this config is for.
    pub fn hostname(&self) -> String {
        self.bundle.config.hostname().to_string()
    }

    /// Whether the config has `machine.install.mirror`.
    pub fn has_mirror_disk(&self) -> bool {
        self.bundle.config.mirror_disk_selector().is_some()
    }
}

/// The content of a valid input file: a machine config, cluster secrets, or a seed's network
/// config.
#[derive(Debug)]
pub enum ParsedFile {
    /// A machine config, with or without secrets.
    Machine(Box<ConfigDocument>),
    /// A file that contains only a cluster's secrets.
    Secrets(PathBuf),
    /// The `network-config` of a NoCloud seed, with its warnings.
    SeedNetwork(PathBuf, Vec<String>),
    /// A cluster file.
    Cluster(Box<ClusterFile>),
}

/// An input file that is unreadable or invalid, with its problems.
#[derive(Debug)]
pub struct InvalidFile {
    /// The path of the unreadable or invalid file.
    pub path: PathBuf,
    /// The error to show to the user, which lists all problems.
    pub failure: Failure,
    /// Each problem with the file that contains it. Empty if the file could not be read.
    pub problems: Vec<(PathBuf, ConfigValidationError)>,
}

/// Reads machine config files, adding the secrets from `secrets` to each if given. Reports the
/// problems of all files together.
///
/// Files that contain only cluster secrets are skipped, because a glob over a config directory
/// matches them too.
pub fn read_configs(
    paths: &[PathBuf],
    secrets: Option<&Path>,
) -> Result<Vec<ConfigDocument>, Failure> {
    read_configs_or_clusters(paths, secrets, &SecretsKeyArgs::default(), |cluster| {
        let path = cluster.path.display();
        Err(
            Failure::refused(format!("{path} is a cluster file, not a machine config"))
                .with_next_step(crate::command!("machinectl apply -f {}", path)),
        )
    })
}

/// Like [`read_configs`], but a cluster file that `check` accepts stands for the configs of all its
/// machines.
pub fn read_configs_or_clusters(
    paths: &[PathBuf],
    secrets: Option<&Path>,
    keys: &SecretsKeyArgs,
    check: impl Fn(&ClusterFile) -> Result<(), Failure>,
) -> Result<Vec<ConfigDocument>, Failure> {
    let (mut documents, mut secrets_files, mut refused) = (Vec::new(), Vec::new(), Vec::new());
    for found in parse_files(paths, secrets, Some(keys))? {
        match found {
            Ok(ParsedFile::Machine(document)) => documents.push(*document),
            Ok(ParsedFile::Cluster(mut cluster)) => {
                check(&cluster)?;
                cluster
                    .render_new_charts()
                    .map_err(|invalid| invalid.failure)?;
                for (_, config) in cluster.present_configs() {
                    documents.push(cluster.document(config)?);
                }
            }
            Ok(ParsedFile::Secrets(path)) => secrets_files.push(path),
            Ok(ParsedFile::SeedNetwork(path, _)) => {
                let message = format!(
                    "{}: this is the network-config file of a NoCloud seed, not a machine config",
                    path.display()
                );
                return Err(Failure::refused(message).with_next_step(
                    "put the network-config file on the NoCloud seed, beside user-data",
                ));
            }
            Err(refusal) => refused.push(refusal),
        }
    }
    if let (true, true, Some(path)) = (
        documents.is_empty(),
        refused.is_empty(),
        secrets_files.first(),
    ) {
        let message = format!(
            "{} contains only cluster secrets, not a machine config",
            path.display()
        );
        return Err(Failure::refused(message)
            .with_next_step("specify machine config files, such as cp1.yaml"));
    }
    if !refused.is_empty() {
        return Err(combine_failures(refused));
    }
    for path in secrets_files {
        crate::tell!(
            "note: skipping {}, which is not a machine config",
            path.display()
        );
    }
    Ok(documents)
}

/// Replaces each directory in `paths` with its cluster file, or else with the YAML files that it
/// contains.
pub fn expand_dirs_to_yaml_files(paths: Vec<PathBuf>) -> Result<Vec<PathBuf>, Failure> {
    let mut all = Vec::new();
    for path in paths {
        if !path.is_dir() {
            all.push(path);
            continue;
        }
        if let Some(file) = cluster_file::find_in_dir(&path) {
            all.push(file);
            continue;
        }
        let read_failure = |error: std::io::Error| {
            Failure::usage(format!(
                "cannot read {}: {}",
                path.display(),
                files::describe_io_error(&error)
            ))
        };
        let entries = std::fs::read_dir(&path).map_err(read_failure)?;
        let mut found: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        let kinds = ["yaml", "yml"].map(Some);
        found.retain(|file| {
            file.is_file() && kinds.contains(&file.extension().and_then(|kind| kind.to_str()))
        });
        if cluster_file::is_local_vm_cluster_dir(&path) {
            found.retain(|file| !file.ends_with("cluster.yaml"));
        }
        if found.is_empty() {
            return Err(
                Failure::usage(format!("{} contains no YAML files", path.display()))
                    .with_next_step(
                        "specify a machine config file, or the directory that `gen config` wrote",
                    ),
            );
        }
        found.sort();
        all.extend(found);
    }
    Ok(all)
}

/// Combines the errors of several invalid files into one failure.
pub fn combine_failures(refused: Vec<InvalidFile>) -> Failure {
    let messages: Vec<_> = refused
        .iter()
        .map(|invalid| invalid.failure.message.clone())
        .collect();
    let message = messages.join("\n");
    // An unreadable file keeps its own exit code, which differs from that of an invalid config.
    let unreadable = refused
        .into_iter()
        .find(|invalid| invalid.problems.is_empty());
    match unreadable {
        Some(invalid) => Failure {
            message,
            ..invalid.failure
        },
        None => Failure::refused(message),
    }
}

/// Parses each file, adding the secrets from `secrets` if given, and returns one result per file.
/// Without `keys`, a cluster file is read as by [`ClusterFile::without_secrets`].
pub fn parse_files(
    paths: &[PathBuf],
    secrets: Option<&Path>,
    keys: Option<&SecretsKeyArgs>,
) -> Result<Vec<Result<ParsedFile, InvalidFile>>, Failure> {
    let secrets_keys = keys.cloned().unwrap_or_default();
    let secrets =
        secrets.map(|path| DecryptedFile::read(path, &secrets_keys).map(|file| (path, file.bytes)));
    let secrets = secrets.transpose()?;
    let secrets = secrets
        .as_ref()
        .map(|(path, bytes)| (*path, bytes.as_slice()));
    Ok(paths
        .iter()
        .map(|path| parse_file(path, secrets, keys))
        .collect())
}

fn parse_file(
    path: &Path,
    secrets: Option<(&Path, &[u8])>,
    keys: Option<&SecretsKeyArgs>,
) -> Result<ParsedFile, InvalidFile> {
    let refusal = |failure, problems| InvalidFile {
        path: path.to_owned(),
        failure,
        problems,
    };
    let own =
        files::read_up_to_config_limit(path).map_err(|failure| refusal(failure, Vec::new()))?;
    if machine_cluster::file::is_cluster_file(&own) {
        let secrets = secrets.map(|(path, bytes)| secrets_file::parse_secrets(path, bytes));
        let secrets = secrets
            .transpose()
            .map_err(|failure| refusal(failure, Vec::new()))?;
        let cluster = match keys {
            Some(keys) => ClusterFile::from_bytes(path, &own, secrets, keys)?,
            None => ClusterFile::without_secrets(path, &own)?,
        };
        return Ok(ParsedFile::Cluster(Box::new(cluster)));
    }
    let locate = |problems: ConfigValidationErrors| locate_problems(&[(path, 0)], &problems);
    // Only its name identifies a `network-config` that is empty or is not valid YAML.
    let has_seed_name =
        path.ends_with("network-config") && !String::from_utf8_lossy(&own).contains("apiVersion");
    if has_seed_name || machine_config::is_cloud_init_network_config(&own) {
        return match machine_config::SeedNetwork::validate(&own).map_err(locate) {
            Ok(warnings) => Ok(ParsedFile::SeedNetwork(path.to_owned(), warnings)),
            Err(problems) => Err(refusal(problems_to_failure(path, &problems), problems)),
        };
    }
    if machine_config::has_only_secrets(&own) {
        return match machine_config::parse_secrets_file(&own).map_err(locate) {
            Ok(_) => Ok(ParsedFile::Secrets(path.to_owned())),
            Err(problems) => Err(refusal(problems_to_failure(path, &problems), problems)),
        };
    }
    let own = match machine_config::without_redacted_secrets_document(&own) {
        Some(rest) => {
            if secrets.is_none() {
                crate::tell!(
                    "note: {}: ignoring the redacted secrets; the machine keeps its current secrets",
                    path.display()
                );
            }
            rest.into_bytes()
        }
        None => own,
    };
    let lines = own.split(|byte| *byte == b'\n').count() - usize::from(own.ends_with(b"\n"));
    // If the config itself is invalid, parse it alone. Its problems would otherwise be buried under
    // errors about cluster secrets that this machine may not hold.
    let only_config_invalid = |secrets: &[u8]| {
        machine_config::parse_and_validate(&own).is_err()
            && machine_config::parse_secrets_file(secrets).is_ok()
    };
    let bytes = match secrets.and_then(|(_, secrets)| with_role_secrets(&own, secrets)) {
        Some(stream) => stream,
        None if secrets.is_some_and(|(_, secrets)| only_config_invalid(secrets)) => own,
        None => append_secrets(own, secrets.map(|(_, bytes)| bytes)),
    };
    let problems = match machine_config::parse_and_validate(&bytes) {
        Ok(ConfigBundle { secrets: None, .. }) if secrets.is_some() => {
            let named = secrets.map_or(path, |(named, _)| named);
            vec![(
                named.to_owned(),
                ConfigValidationError {
                    line: 0,
                    column: 0,
                    path: String::new(),
                    message: "the file contains no cluster secrets, but was given as --secrets"
                        .to_owned(),
                    hint: None,
                    conflicts_with_pod_subnet: false,
                },
            )]
        }
        Ok(bundle) => match String::from_utf8(bytes) {
            Ok(text) => {
                return Ok(ParsedFile::Machine(Box::new(ConfigDocument {
                    path: path.to_owned(),
                    stream: Secret::new(text),
                    bundle,
                })));
            }
            Err(_) => {
                let failure = Failure::refused(format!("{} is not valid UTF-8", path.display()));
                return Err(refusal(failure, Vec::new()));
            }
        },
        Err(problems) => match secrets {
            Some((secrets, bytes)) => {
                let separator_lines = usize::from(!bytes.starts_with(b"---"));
                locate_problems(&[(path, 0), (secrets, lines + separator_lines)], &problems)
            }
            None => locate_problems(&[(path, 0)], &problems),
        },
    };
    Err(refusal(problems_to_failure(path, &problems), problems))
}

/// Reads and validates a cluster secrets file, which may be encrypted. The environment provides
/// the key.
pub fn read_secrets(path: &Path) -> Result<ClusterSecrets, Failure> {
    Ok(SecretsFile::read(path, &SecretsKeyArgs::default())?.secrets)
}

/// Whether `new` equals `old` after `change` has been applied to the secrets in `old`. Returns `false` if
/// either text is invalid. Each text is a secrets file, or a config with its secrets.
pub fn differs_only_by_secrets_change(
    old: &Secret,
    new: &Secret,
    change: impl FnOnce(&mut ClusterSecrets),
) -> bool {
    let read = |text: &Secret| {
        let bytes = text.expose().as_bytes();
        if machine_config::has_only_secrets(bytes) {
            return Some((None, machine_config::parse_secrets_file(bytes).ok()?));
        }
        let bundle = machine_config::parse_and_validate(bytes).ok()?;
        Some((Some(bundle.config), bundle.secrets?))
    };
    read(old).is_some_and(|(config, mut secrets)| {
        change(&mut secrets);
        read(new) == Some((config, secrets))
    })
}

/// Returns the config combined with the subset of the cluster secrets that its machine may hold.
/// Returns `None` for a control plane that needs exactly these secrets, a config that already has
/// secrets, or secrets that are not a whole cluster's.
fn with_role_secrets(own: &[u8], secrets: &[u8]) -> Option<Vec<u8>> {
    let bundle = machine_config::parse_and_validate(own).ok()?;
    let all = machine_config::parse_secrets_file(secrets).ok()?;
    // No machine gets the secret from which the other machines' recovery keys are derived.
    let needs_all = bundle.config.role().is_control_plane()
        && !bundle.config.encrypts_disks()
        && all.disk_recovery.cluster_secret.is_none();
    if bundle.secrets.is_some() || needs_all {
        return None;
    }
    let config = String::from_utf8(own.to_vec()).ok()?;
    let combined = generate::attach_secrets_for_role(config, &all, SystemTime::now()).ok()?;
    Some(combined.to_yaml_stream().expose().as_bytes().to_vec())
}

fn append_secrets(mut stream: Vec<u8>, secrets: Option<&[u8]>) -> Vec<u8> {
    if let Some(secrets) = secrets {
        if !stream.ends_with(b"\n") {
            stream.push(b'\n');
        }
        if !secrets.starts_with(b"---") {
            stream.extend_from_slice(b"---\n");
        }
        stream.extend_from_slice(secrets);
    }
    stream
}

/// Maps each problem in a concatenated stream back to its source file and line. `files` lists each
/// file with the number of lines that precede it in the stream.
fn locate_problems(
    files: &[(&Path, usize)],
    problems: &ConfigValidationErrors,
) -> Vec<(PathBuf, ConfigValidationError)> {
    let first = files.first().map_or(Path::new(""), |(path, _)| path);
    let each = problems.iter().map(|problem| {
        let of = files
            .iter()
            .rev()
            .find(|(_, before)| problem.line > *before);
        let (path, before) = of.copied().unwrap_or((first, 0));
        let mut problem = problem.clone();
        problem.line -= before;
        (path.to_owned(), problem)
    });
    each.collect()
}

/// Stands in for a machine's unknown address. It is from the range reserved for documentation, so
/// no real machine has it.
pub(crate) const PLACEHOLDER_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
