//! Loads `cluster.yaml` from disk with its secrets and included files, and validates everything
//! that can be checked without a machine.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, FromArgMatches};
use machine_config::cluster_file::{
    ClusterDefinition, ClusterFileProblem, IncludeReader, IncludedFile, MachineEntry,
    RenderedConfig,
};
use machine_config::{ClusterSecrets, MachineConfig, ValueError, generate};
use machine_pki::Secret;
use machine_plan::release::OsVersion;

use crate::args::StartRolloutArgs;
use crate::documents::{ConfigDocument, InvalidFile};
use crate::failure::Failure;
use crate::files;
use crate::secrets_file::{DecryptedFile, SecretsFile, SecretsKeyArgs};
use crate::target::{ContextNode, Target};

/// A valid cluster file, with its secrets and the config of every machine that is present.
pub struct ClusterFile {
    pub path: PathBuf,
    pub definition: ClusterDefinition,
    pub secrets: ClusterSecrets,
    /// The cluster ID for configs whose patches do not set one.
    pub default_cluster_id: String,
    /// The configs, by hostname.
    pub configs: HashMap<String, RenderedConfig>,
    /// The OS version of the file's release.
    pub release_version: Option<OsVersion>,
    /// The Kubernetes minor version that all configs specify.
    pub kubernetes_minor: u16,
}

impl std::fmt::Debug for ClusterFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterFile({})", self.path.display())
    }
}

impl ClusterFile {
    /// Reads and validates a cluster file. `secrets` overrides the secrets file that it names.
    pub fn read(
        path: &Path,
        secrets: Option<&Path>,
        keys: &SecretsKeyArgs,
    ) -> Result<Self, Failure> {
        if path == Path::new("-") && secrets == Some(path) {
            return Err(Failure::usage(
                "the cluster file and the secrets cannot both come from standard input",
            ));
        }
        let bytes = read_bytes(path)?;
        let secrets = secrets
            .map(|path| SecretsFile::read(path, keys))
            .transpose()?;
        Self::from_bytes(path, &bytes, secrets.map(|file| file.secrets), keys)
            .map_err(|invalid| invalid.failure)
    }

    /// Like [`Self::read`], for a file whose content has been read.
    pub fn from_bytes(
        path: &Path,
        bytes: &[u8],
        secrets: Option<ClusterSecrets>,
        keys: &SecretsKeyArgs,
    ) -> Result<Self, InvalidFile> {
        let invalid = |problems| invalid_file(path, problems);
        let unreadable = |failure| InvalidFile {
            path: path.to_owned(),
            failure,
            problems: Vec::new(),
        };
        let definition =
            ClusterDefinition::parse(path, bytes, &DiskReader(keys)).map_err(invalid)?;
        let secrets = match secrets {
            Some(secrets) => secrets,
            None => {
                let file = secrets_path(path, &definition).map_err(unreadable)?;
                let hint = crate::secrets_file::missing_file_hint(&file);
                ensure_regular_file(&file).map_err(|error| {
                    unreadable(Failure::usage(error.message).with_next_step(hint))
                })?;
                SecretsFile::read(&file, keys).map_err(unreadable)?.secrets
            }
        };
        let default_cluster_id =
            generate::cluster_id_from_machine_ca(&secrets).map_err(|error| {
                unreadable(Failure::refused(format!("invalid machine CA: {error}")))
            })?;
        let mut problems = check_command_line_values(&definition);
        let rendered = definition.render_all(&default_cluster_id);
        let rendered = rendered
            .map_err(|found| problems.extend(found))
            .unwrap_or_default();
        problems.extend(check_machines_agree(&definition, &rendered));
        if !problems.is_empty() {
            return Err(invalid(problems));
        }
        let release = definition.release.as_ref();
        let cluster = Self {
            path: path.to_owned(),
            release_version: release.and_then(|release| release.version.parse().ok()),
            kubernetes_minor: rendered.first().map_or(0, |first| minor_of(&first.config)),
            configs: (rendered.into_iter())
                .map(|one| (one.config.hostname().to_string(), one))
                .collect(),
            definition,
            secrets,
            default_cluster_id,
        };
        // Machines with the same role need the same secrets, so one of each role is enough.
        let mut roles = BTreeSet::new();
        for (machine, config) in cluster.present_configs() {
            if roles.insert(machine.role.as_str()) {
                cluster.with_secrets(config).map_err(unreadable)?;
            }
        }
        Ok(cluster)
    }

    /// Returns the machines that are present with their configs, in the file's order.
    pub fn present_configs(&self) -> impl Iterator<Item = (&MachineEntry, &RenderedConfig)> {
        let machines = self.definition.present_machines();
        machines.filter_map(|machine| Some((machine, self.configs.get(&machine.name)?)))
    }

    /// Returns the stream that a machine receives: its config, and the secrets that its role needs.
    pub fn with_secrets(&self, config: &RenderedConfig) -> Result<Secret, Failure> {
        let text = config.text.expose().to_owned();
        let combined = generate::attach_secrets_for_role(text, &self.secrets, SystemTime::now());
        let combined = combined.map_err(|error| {
            let message = format!("{}: {error}", self.path.display());
            Failure::refused(self.definition.scrub(message))
        })?;
        Ok(combined.to_yaml_stream())
    }

    /// Returns a machine's config with its secrets, in the form of a machine config file.
    pub fn document(&self, config: &RenderedConfig) -> Result<ConfigDocument, Failure> {
        let stream = self.with_secrets(config)?;
        let bundle = machine_config::parse_and_validate(stream.expose().as_bytes())
            .map_err(|problems| Failure::refused(self.definition.scrub(problems.to_string())))?;
        Ok(ConfigDocument {
            path: self.path.clone(),
            stream,
            bundle,
        })
    }

    /// Returns the entry of a machine that is present.
    pub fn present_machine(&self, name: &str) -> Result<(&MachineEntry, &RenderedConfig), Failure> {
        let found = self
            .present_configs()
            .find(|(machine, _)| machine.name == name);
        found.ok_or_else(|| {
            Failure::usage(format!(
                "{} has no machine named {name}",
                self.path.display()
            ))
            .with_next_step("add the machine to machines, without state: removed or gone")
        })
    }

    /// Returns the names and addresses of the machines that are present.
    pub fn context_nodes(&self) -> Vec<ContextNode> {
        context_nodes_of(&self.definition)
    }

    /// Returns warnings about settings that are valid but probably unintended, each once.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = BTreeSet::new();
        let (mut first, mut members) = (None, 0);
        for (
            machine,
            RenderedConfig {
                config,
                warnings: merge_warnings,
                ..
            },
        ) in self.present_configs()
        {
            let name = &machine.name;
            members += usize::from(config.has_etcd_member());
            warnings.extend(merge_warnings.iter().cloned());
            warnings.extend(machine_config::warnings(config));
            let (first_name, first_config) = *first.get_or_insert((name, config));
            for (field, ..) in machine_config::mismatched_cluster_settings(first_config, config) {
                warnings.insert(format!(
                    "{field} differs between {first_name} and {name}; all machines of a cluster must agree on it"
                ));
            }
            let is_listed = machine.role.holds_ca_keys();
            if is_listed
                && machine
                    .cluster_ip()
                    .is_some_and(|ip| !config.is_allowed_node_ip(ip))
            {
                warnings.insert(format!(
                    "{}: the address of {name} is outside machine.nodeAddress.subnets, but the other machines will use it; set nodeIP",
                    machine.location
                ));
            }
        }
        warnings.extend(machine_config::etcd_member_count_warning(members));
        let warnings = warnings.into_iter();
        warnings.map(|text| self.definition.scrub(text)).collect()
    }
}

/// Parses a cluster file, without reading its secrets or rendering its configs.
pub fn read_definition(path: &Path, keys: &SecretsKeyArgs) -> Result<ClusterDefinition, Failure> {
    let definition = ClusterDefinition::parse(path, &read_bytes(path)?, &DiskReader(keys));
    definition.map_err(|problems| invalid_file(path, problems).failure)
}

/// Returns the names and addresses of the machines that are present.
pub fn context_nodes_of(definition: &ClusterDefinition) -> Vec<ContextNode> {
    let targets = definition.present_machines().filter_map(target_of);
    targets.map(|target| target.to_context_node()).collect()
}

/// Returns the cluster file in a directory, if the directory has one with the usual name.
pub fn find_in_dir(folder: &Path) -> Option<PathBuf> {
    let path = Some(folder.join("cluster.yaml")).filter(|path| path.is_file())?;
    let bytes = files::read_up_to_config_limit(&path).ok()?;
    machine_config::cluster_file::is_cluster_file(&bytes).then_some(path)
}

/// Returns the name and address at which a machine is contacted.
pub fn target_of(machine: &MachineEntry) -> Option<Target> {
    format!("{}={}", machine.name, machine.address.as_ref()?)
        .parse()
        .ok()
}

/// Parses options as `machinectl rollout start` does.
pub fn parse_rollout_args(arguments: Vec<std::ffi::OsString>) -> Result<StartRolloutArgs, String> {
    let command =
        StartRolloutArgs::augment_args(clap::Command::new("rollout").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments);
    let parsed = matches.and_then(|matches| StartRolloutArgs::from_arg_matches(&matches));
    parsed.map_err(|error| match std::error::Error::source(&error) {
        Some(cause) => cause.to_string(),
        None => error.kind().to_string(),
    })
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, Failure> {
    files::read_up_to_config_limit(path).map_err(|failure| {
        failure.with_next_step(
            "specify the cluster file with -f FILE, or create one with machinectl gen cluster",
        )
    })
}

/// Returns the path of the secrets file that the cluster file at `path` names.
pub fn secrets_path(path: &Path, definition: &ClusterDefinition) -> Result<PathBuf, Failure> {
    definition.secrets.clone().ok_or_else(|| {
        Failure::usage(format!("{} names no secrets file", path.display()))
            .with_next_step("add secrets: FILE to the cluster file, or pass --secrets FILE")
    })
}

fn invalid_file(path: &Path, problems: Vec<ClusterFileProblem>) -> InvalidFile {
    let problems = problems.into_iter().map(|one| (one.file, one.error));
    let problems: Vec<_> = problems.collect();
    InvalidFile {
        path: path.to_owned(),
        failure: files::problems_to_failure(path, &problems),
        problems,
    }
}

fn minor_of(config: &MachineConfig) -> u16 {
    config.configured_kubernetes_version().minor()
}

/// Checks the values that have the syntax of command-line arguments.
fn check_command_line_values(definition: &ClusterDefinition) -> Vec<ClusterFileProblem> {
    let mut problems = Vec::new();
    for machine in &definition.machines {
        if machine.address.is_some() && target_of(machine).is_none() {
            let error = ValueError::new("is not a valid address")
                .with_hint("write HOST or HOST:PORT, without a scheme or a prefix length");
            let path = format!("machines.{}.address", machine.name);
            problems.push(machine.location.problem(&path, error));
        }
    }
    if let Some(release) = &definition.release {
        let version = release.version.parse::<OsVersion>().err();
        let version = version.map(|error| ("release.version", error.to_string()));
        let digest = release.digest.as_deref().map(crate::fetch::parse_digest);
        let digest = digest
            .and_then(Result::err)
            .map(|failure| ("release.digest", failure.message));
        for (path, why) in version.into_iter().chain(digest) {
            problems.push(release.location.problem(path, ValueError::new(why)));
        }
    }
    for option in &definition.rollout {
        let argument = format!("{}={}", option.flag, option.value);
        if let Err(why) = parse_rollout_args(vec!["release".into(), argument.into()]) {
            let path = format!("rollout.{}", option.field);
            problems.push(option.location.problem(&path, ValueError::new(why)));
        }
    }
    problems
}

/// Checks that all configs have one Kubernetes minor version, and that no two share a static IP.
fn check_machines_agree(
    definition: &ClusterDefinition,
    configs: &[RenderedConfig],
) -> Vec<ClusterFileProblem> {
    let (mut problems, mut owners) = (Vec::new(), HashMap::new());
    let minor = configs.first().map(|first| minor_of(&first.config));
    for (machine, RenderedConfig { config, .. }) in definition.present_machines().zip(configs) {
        let mut reject = |message: String, hint: &str| {
            let (path, error) = (
                format!("machines.{}", machine.name),
                ValueError::new(message),
            );
            problems.push(machine.location.problem(&path, error.with_hint(hint)));
        };
        if Some(minor_of(config)) != minor {
            reject(
                "the Kubernetes minor version differs from that of the first machine".to_owned(),
                "set cluster.kubernetesVersion once, in config",
            );
        }
        if machine
            .cluster_ip()
            .is_some_and(|ip| config.virtual_ips().any(|shared| shared == ip))
        {
            reject(
                "the machine has the same address as the virtual IP".to_owned(),
                "choose an unused address for the virtual IP",
            );
        }
        let interfaces = config.network().interfaces.iter();
        let addresses = interfaces.flat_map(|interface| &interface.addresses);
        for ip in addresses
            .map(|net| net.addr())
            .chain(config.kubelet().node_ip)
        {
            let owner = *owners.entry(ip).or_insert(&machine.name);
            if *owner != machine.name {
                reject(
                    definition.scrub(format!(
                        "the IP address {ip} is also in the config of {owner}"
                    )),
                    "set static addresses in each machine's own config, not in a shared patch",
                );
            }
        }
    }
    problems.dedup();
    problems.truncate(machine_config::ConfigValidationErrors::MAX_LISTED_PROBLEMS);
    problems
}

/// Reads included files from disk, and decrypts those that are encrypted.
struct DiskReader<'a>(&'a SecretsKeyArgs);

impl IncludeReader for DiskReader<'_> {
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, ValueError> {
        path.canonicalize()
            .map_err(|error| read_error(path, &error))
    }

    fn read(&self, path: &Path) -> Result<IncludedFile, ValueError> {
        ensure_regular_file(path)?;
        let file = DecryptedFile::read(path, self.0).map_err(|failure| ValueError {
            hint: failure.next,
            ..ValueError::new(failure.message)
        })?;
        let text = std::str::from_utf8(&file.bytes).map_err(|_| {
            ValueError::new(format!("{} is not UTF-8 or UTF-16 text", path.display()))
                .with_hint("save the file as UTF-8")
        })?;
        Ok(IncludedFile {
            text: Secret::new(text.to_owned()),
            encrypted: file.is_encrypted(),
        })
    }
}

/// Refuses standard input, pipes and devices, from which a read might never return.
fn ensure_regular_file(path: &Path) -> Result<(), ValueError> {
    let metadata = path.metadata().map_err(|error| read_error(path, &error))?;
    if metadata.is_file() && path != Path::new("-") {
        return Ok(());
    }
    Err(ValueError::new(format!(
        "cannot read {}: the path is not a regular file",
        path.display()
    )))
}

fn read_error(path: &Path, error: &std::io::Error) -> ValueError {
    let why = files::describe_io_error(error);
    ValueError::new(format!("cannot read {}: {why}", path.display()))
        .with_hint("a path is relative to the file that contains it")
}
