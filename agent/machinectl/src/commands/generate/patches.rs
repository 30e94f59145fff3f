//! Reads the user's patches that `gen config` applies to the generated configs.

use std::path::Path;

use machine_cluster::file::{FileUse, split_field_path};
use machine_config::generate::{ConfigPatch, NodeHostnameAndRole};
use machine_pki::Secret;

use crate::args::GenConfigArgs;
use crate::failure::Failure;
use crate::secrets_file::{DecryptedFile, SecretsKeyArgs};

/// Builds the config patches from `--manifest`, `--set-file` and `--patch [MACHINE=]FILE`, where
/// MACHINE is a hostname or a role.
pub(super) fn read_patches(
    args: &GenConfigArgs,
    nodes: &[NodeHostnameAndRole],
) -> Result<Vec<ConfigPatch>, Failure> {
    let mut patches = Vec::new();
    if !args.manifests.is_empty() {
        let texts: Result<Vec<_>, _> = args
            .manifests
            .iter()
            .map(|path| read_included(path, FileUse::Manifest))
            .collect();
        let manifests = serde_json::json!({ "cluster": { "extraManifests": texts? } });
        patches.push(ConfigPatch {
            name: "--manifest".to_owned(),
            text: Secret::new(manifests.to_string()),
            target: None,
        });
    }
    for text in &args.set_file {
        let Some((field, path)) = text.split_once('=') else {
            return Err(
                Failure::usage(format!("--set-file {text} is not in the form FIELD=FILE"))
                    .with_next_step(
                        "specify the config field and the file, for example \
                         cluster.apiServer.auditPolicy=audit.yaml",
                    ),
            );
        };
        let value = serde_json::Value::from(read_included(Path::new(path), FileUse::Value)?);
        let keys = split_field_path(field).into_iter().rev();
        let patch = keys.fold(value, |value, key| serde_json::json!({ key: value }));
        patches.push(ConfigPatch {
            name: "--set-file".to_owned(),
            text: Secret::new(patch.to_string()),
            target: None,
        });
    }
    for text in &args.patches {
        let is_valid_selector = |selector: &&str| {
            let mut each = nodes.iter();
            each.any(|node| node.hostname == *selector || node.role.as_str() == *selector)
                || ROLES.contains(selector)
        };
        let matches_no_machine = |selector: &str| {
            let mut each = nodes.iter();
            !each.any(|node| node.hostname == selector || node.role.as_str() == selector)
        };
        let (selector, path) = match text.split_once('=') {
            Some((selector, _)) if ROLES.contains(&selector) && matches_no_machine(selector) => {
                crate::tell!(
                    "note: --patch {text} has no effect: none of these machines has the role {selector}"
                );
                continue;
            }
            Some((selector, path)) if is_valid_selector(&selector) => {
                (Some(selector.to_owned()), path)
            }
            Some((selector, _)) if !Path::new(text).exists() => {
                return Err(Failure::usage(format!(
                    "--patch {text}: {selector} is not a role or one of the listed machines"
                ))
                .with_next_step(
                    "write --patch as NAME=FILE or ROLE=FILE, or just FILE to patch all machines",
                ));
            }
            _ => (None, text.as_str()),
        };
        // Accept talosctl's `@FILE` syntax too.
        let path = path
            .strip_prefix('@')
            .filter(|_| !Path::new(path).exists())
            .unwrap_or(path);
        patches.push(ConfigPatch {
            name: path.to_owned(),
            text: Secret::new(read_included(Path::new(path), FileUse::Yaml)?),
            target: selector,
        });
    }
    Ok(patches)
}

/// Reads a file as a cluster file reads its includes. The file may also be a pipe.
fn read_included(path: &Path, file_use: FileUse) -> Result<String, Failure> {
    let (file, name) = (
        DecryptedFile::read(path, &SecretsKeyArgs::default())?,
        path.display(),
    );
    let text = std::str::from_utf8(&file.bytes).map_err(|_| {
        Failure::usage(format!(
            "cannot read {name}: the file is not UTF-8 or UTF-16 text"
        ))
    })?;
    let mut warnings = Vec::new();
    let text = file_use.convert(&name.to_string(), text, &mut warnings);
    if file.is_encrypted() {
        warnings.push(format!(
            "{name} is encrypted, but the generated configs contain its clear text"
        ));
    }
    for warning in warnings {
        crate::tell!("warning: {warning}");
    }
    text.map_err(|error| Failure {
        next: error.hint,
        ..Failure::refused(error.message)
    })
}

const ROLES: [&str; 3] = ["controlplane", "worker", "etcd"];
