//! The `validate` command, which checks config files without contacting any machine.

use std::path::{Path, PathBuf};

use machine_config::{Problem, generate};
use serde_json::{Value, json};

use crate::args::{Documents, Format, Output};
use crate::documents::{self, Document, Found, Refusal};
use crate::failure::Failure;
use crate::{files, output};

/// Validates each file and prints what it contains. An invalid file does not stop the others from
/// being checked.
pub(super) fn run(args: &Documents, output: Output) -> Result<(), Failure> {
    let (mut seen, mut refused) = (Vec::<Document>::new(), Vec::new());
    let (mut lines, mut values) = (String::new(), Vec::new());
    let paths = documents::of_folders(args.all())?;
    for found in documents::each(&paths, args.secrets.as_deref())? {
        let (line, value) = match found {
            Ok(Found::Machine(document)) => {
                let warnings = warnings(&document, &seen, args.secrets.as_deref());
                if output.format == Format::Table {
                    for warning in &warnings {
                        crate::tell!("warning: {}: {warning}", document.path.display());
                    }
                }
                let said = (line(&document), machine(&document, &warnings));
                seen.push(*document);
                said
            }
            Ok(Found::Secrets(path)) => (
                format!("{}: valid: cluster secrets\n", path.display()),
                json!({ "file": path, "valid": true, "kind": "ClusterSecrets" }),
            ),
            Ok(Found::SeedNetwork(path)) => (
                format!(
                    "{}: valid: the network-config of a NoCloud seed\n",
                    path.display()
                ),
                json!({ "file": path, "valid": true, "kind": "SeedNetworkConfig" }),
            ),
            Err(refusal) => {
                let value = wrong(&refusal);
                refused.push(refusal);
                (String::new(), value)
            }
        };
        lines.push_str(&line);
        values.push(value);
    }
    files::print(&match output.format {
        Format::Table => lines,
        format => output::encode(&Value::from(values), format)?,
    })?;
    if refused.is_empty() {
        Ok(())
    } else {
        Err(documents::together(refused))
    }
}

fn line(document: &Document) -> String {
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
        config.kubernetes_version(),
    )
}

fn machine(document: &Document, warnings: &[String]) -> Value {
    let config = &document.bundle.config;
    json!({
        "file": document.path,
        "valid": true,
        "kind": "MachineConfig",
        "role": config.role().as_str(),
        "hostname": config.hostname().as_str(),
        "cluster": config.cluster_name(),
        "kubernetesVersion": config.kubernetes_version().to_string(),
        "secrets": document.bundle.secrets.is_some(),
        "warnings": warnings,
    })
}

fn wrong(refusal: &Refusal) -> Value {
    let problem = |(file, problem): &(PathBuf, Problem)| {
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
fn warnings(document: &Document, before: &[Document], named: Option<&Path>) -> Vec<String> {
    let config = &document.bundle.config;
    let mut found = Vec::new();
    let of_this = |other: &&Document| other.bundle.config.cluster_id() == config.cluster_id();
    for other in before.iter().filter(of_this) {
        for what in machine_config::clashes(config, &other.bundle.config) {
            let path = other.path.display();
            found.push(format!(
                "{what} is also used by {path}, but must be unique to each machine"
            ));
        }
    }
    if let Some(first) = before.iter().find(of_this) {
        for (place, one, other) in machine_config::disagreements(&first.bundle.config, config) {
            found.push(format!(
                "{place} is {other} here, but {one} in {}; all machines of a cluster must agree on it",
                first.path.display()
            ));
        }
    }
    if let (Some(named), Some(secrets)) = (named, &document.bundle.secrets)
        && made_by_us(config.cluster_id())
        && generate::cluster_id(secrets).is_ok_and(|id| id != config.cluster_id())
    {
        found.push(format!(
            "the secrets in {} do not belong to the cluster with cluster.id {}",
            named.display(),
            config.cluster_id()
        ));
    }
    found.extend(machine_config::warnings(config));
    found
}

/// Whether a cluster ID looks like one that `gen config` derives from the secrets. Any other ID
/// cannot be checked against the secrets.
fn made_by_us(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}
