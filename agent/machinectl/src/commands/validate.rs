//! The `validate` command, which checks config files without contacting any machine.

use std::path::{Path, PathBuf};

use machine_config::{ConfigValidationError, generate};
use serde_json::{Value, json};

use crate::args::ConfigFileArgs;
use crate::cluster_file::documents::{self, ConfigDocument, InvalidFile, ParsedFile};
use crate::cluster_file::{ClusterFile, is_encrypted_file};
use crate::failure::Failure;
use crate::files;
use crate::output::{self, OutputArgs, OutputFormat};
use crate::secrets_file::{DecryptedFile, SecretsFile, SecretsKeyArgs};

/// Validates each file and prints what it contains. An invalid file does not stop the others from
/// being checked.
pub(super) fn run(
    args: &ConfigFileArgs,
    no_secrets: bool,
    output: OutputArgs,
) -> Result<(), Failure> {
    let (mut earlier, mut refused) = (Vec::<ConfigDocument>::new(), Vec::new());
    let (mut lines, mut values) = (String::new(), Vec::new());
    let paths = documents::expand_dirs_to_yaml_files(args.all_files())?;
    let keys = (!no_secrets).then(|| args.keys());
    for found in documents::parse_files(&paths, args.secrets.as_deref(), keys.as_ref())? {
        let found = match (found, &keys) {
            (Err(refusal), Some(keys)) if is_encrypted_file(&refusal.path) => {
                read_encrypted_secrets(refusal, keys)
            }
            (Ok(ParsedFile::Cluster(mut cluster)), _) => cluster
                .check_charts()
                .map(|()| ParsedFile::Cluster(cluster)),
            (found, _) => found,
        };
        let (line, value) = match found {
            Ok(ParsedFile::Machine(document)) => {
                let warnings = collect_warnings(&document, &earlier, args.secrets.as_deref());
                if output.format == OutputFormat::Table {
                    for warning in &warnings {
                        crate::tell!("warning: {}: {warning}", document.path.display());
                    }
                }
                let result = (
                    summary_line(&document),
                    machine_to_json(&document, &warnings),
                );
                earlier.push(*document);
                result
            }
            Ok(ParsedFile::Cluster(cluster)) => describe_cluster(&cluster, output),
            Ok(ParsedFile::Secrets(path)) => (
                format!("{}: valid: cluster secrets\n", path.display()),
                json!({ "file": path, "valid": true, "kind": "ClusterSecrets" }),
            ),
            Ok(ParsedFile::SeedNetwork(path, warnings)) => {
                describe_seed_network(&path, &warnings, output)
            }
            Err(refusal) => {
                let value = refusal_to_json(&refusal);
                refused.push(refusal);
                (String::new(), value)
            }
        };
        lines.push_str(&line);
        values.push(value);
    }
    files::print_to_stdout(&match output.format {
        OutputFormat::Table => lines,
        format => output::to_json_or_yaml(&Value::from(values), format)?,
    })?;
    if refused.is_empty() {
        Ok(())
    } else {
        Err(documents::combine_failures(refused))
    }
}

/// Validates an encrypted file as a secrets file. Any other content keeps its `refusal`.
fn read_encrypted_secrets(
    refusal: InvalidFile,
    keys: &SecretsKeyArgs,
) -> Result<ParsedFile, InvalidFile> {
    let Err(failure) = SecretsFile::read(&refusal.path, keys) else {
        return Ok(ParsedFile::Secrets(refusal.path));
    };
    let decrypted = DecryptedFile::read(&refusal.path, keys);
    if decrypted.is_ok_and(|file| !machine_config::has_only_secrets(&file.bytes)) {
        return Err(refusal);
    }
    Err(InvalidFile {
        path: refusal.path,
        failure: Failure {
            kind: refusal.failure.kind,
            ..failure
        },
        problems: Vec::new(),
    })
}

/// Prints a cluster file's warnings, and returns its summary line and its JSON.
fn describe_cluster(cluster: &ClusterFile, output: OutputArgs) -> (String, Value) {
    let (path, name, warnings) = (&cluster.path, &cluster.definition.name, cluster.warnings());
    for warning in warnings
        .iter()
        .filter(|_| output.format == OutputFormat::Table)
    {
        crate::tell!("warning: {warning}");
    }
    let machines: Vec<_> = cluster
        .definition
        .present_machines()
        .map(|machine| &machine.name)
        .collect();
    let line = format!(
        "{}: valid: cluster {name} with {}, Kubernetes v1.{}\n",
        path.display(),
        output::pluralize(machines.len(), "machine"),
        cluster.kubernetes_minor
    );
    let value = json!({
        "file": path, "valid": true, "kind": "Cluster", "cluster": name, "machines": machines, "warnings": warnings,
    });
    (line, value)
}

/// Prints the warnings of a seed's `network-config`, and returns its summary line and its JSON.
fn describe_seed_network(path: &Path, warnings: &[String], output: OutputArgs) -> (String, Value) {
    if output.format == OutputFormat::Table {
        for warning in warnings {
            crate::tell!("warning: {}:{warning}", path.display());
        }
    }
    (
        format!(
            "{}: valid: the network-config of a NoCloud seed\n",
            path.display()
        ),
        json!({ "file": path, "valid": true, "kind": "SeedNetworkConfig", "warnings": warnings }),
    )
}

fn summary_line(document: &ConfigDocument) -> String {
    let config = &document.bundle.config;
    let secrets = match document.bundle.secrets {
        Some(_) => "with secrets",
        None => "without secrets",
    };
    format!(
        "{}: valid: {} {} of cluster {}, Kubernetes {}, {secrets}\n",
        document.path.display(),
        config.role(),
        config.hostname(),
        config.cluster_name(),
        config.effective_kubernetes_version(),
    )
}

fn machine_to_json(document: &ConfigDocument, warnings: &[String]) -> Value {
    let config = &document.bundle.config;
    json!({
        "file": document.path,
        "valid": true,
        "kind": "MachineConfig",
        "role": config.role().as_str(),
        "hostname": config.hostname().as_str(),
        "cluster": config.cluster_name(),
        "kubernetesVersion": config.effective_kubernetes_version().to_string(),
        "secrets": document.bundle.secrets.is_some(),
        "warnings": warnings,
    })
}

fn refusal_to_json(refusal: &InvalidFile) -> Value {
    let problem = |(file, problem): &(PathBuf, ConfigValidationError)| {
        json!({
            "file": file,
            "line": problem.line,
            "column": problem.column,
            "path": problem.path,
            "message": problem.message,
            "hint": problem.hint,
        })
    };
    let mut problems: Vec<_> = refusal.problems.iter().map(problem).collect();
    if problems.is_empty() {
        problems.push(json!({ "file": refusal.path, "message": refusal.failure.message }));
    }
    json!({ "file": refusal.path, "valid": false, "problems": problems })
}

/// Returns warnings about settings that are valid but probably unintended, including conflicts with
/// the configs in `earlier`.
fn collect_warnings(
    document: &ConfigDocument,
    earlier: &[ConfigDocument],
    secrets_path: Option<&Path>,
) -> Vec<String> {
    let config = &document.bundle.config;
    let mut found = Vec::new();
    let same_cluster =
        |other: &&ConfigDocument| other.bundle.config.cluster_id() == config.cluster_id();
    for other in earlier.iter().filter(same_cluster) {
        let mut shared = machine_config::duplicate_hostname_and_ips(config, &other.bundle.config);
        let identities = [config, &other.bundle.config].map(machine_config::hardware_identities);
        shared.extend(identities[0].intersection(&identities[1]).cloned());
        for what in shared {
            let path = other.path.display();
            found.push(format!(
                "{what} is also used by the machine config {path}, but must be unique to each \
                 machine"
            ));
        }
    }
    if let Some(first) = earlier.iter().find(same_cluster) {
        for (field, one, other) in
            machine_config::mismatched_cluster_settings(&first.bundle.config, config)
        {
            found.push(format!(
                "{field} is {other} here, but {one} in {}; all machines of a cluster must agree \
                 on it",
                first.path.display()
            ));
        }
    }
    if let (Some(secrets_path), Some(secrets)) = (secrets_path, &document.bundle.secrets)
        && is_derived_cluster_id(config.cluster_id())
        && generate::cluster_id_from_machine_ca(secrets).is_ok_and(|id| id != config.cluster_id())
    {
        found.push(format!(
            "the secrets in {} do not belong to the cluster with cluster.id {}",
            secrets_path.display(),
            config.cluster_id()
        ));
    }
    found.extend(machine_config::warnings(config));
    if let Some(secrets) = &document.bundle.secrets {
        found.extend(machine_config::registry_credential_warnings(
            config, secrets,
        ));
    }
    found.extend(machine_config::variables::variable_warnings(
        document.stream.expose(),
    ));
    found
}

/// Whether a cluster ID looks like one that `gen config` derives from the secrets. Any other ID
/// cannot be checked against the secrets.
fn is_derived_cluster_id(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}
