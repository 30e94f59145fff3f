//! What goes over the configs of `gen config`: files that people wrote once.

use std::path::Path;

use machine_config::generate::{NodeDescription, Patch};
use machine_pki::Secret;

use crate::args::GenConfigArgs;
use crate::failure::Failure;
use crate::files;

/// `[MACHINE=]FILE`, where a machine is its name or its role, and manifests as the patch that they are.
pub(super) fn patches(
    args: &GenConfigArgs,
    nodes: &[NodeDescription],
) -> Result<Vec<Patch>, Failure> {
    let mut patches = Vec::new();
    if !args.manifests.is_empty() {
        let texts: Result<Vec<_>, _> = args
            .manifests
            .iter()
            .map(|path| files::read_text(path))
            .collect();
        let manifests = serde_json::json!({ "cluster": { "extraManifests": texts? } });
        patches.push(Patch {
            name: "--manifest".to_owned(),
            text: Secret::new(manifests.to_string()),
            whom: None,
        });
    }
    for text in &args.set_file {
        let Some((field, path)) = text.split_once('=') else {
            return Err(Failure::usage(format!("--set-file {text} has no =")).next(
                "write the field and the file, as in cluster.apiServer.auditPolicy=audit.yaml",
            ));
        };
        let value = serde_json::Value::from(files::read_text(Path::new(path))?);
        // The name of a file may have dots.
        let (field, name) = match field.split_once(".files.") {
            Some((above, name)) => (format!("{above}.files"), Some(name)),
            None => (field.to_owned(), None),
        };
        let keys = field.split('.').chain(name).rev();
        let patch = keys.fold(value, |value, key| serde_json::json!({ key: value }));
        patches.push(Patch {
            name: "--set-file".to_owned(),
            text: Secret::new(patch.to_string()),
            whom: None,
        });
    }
    for text in &args.patches {
        let known = |whom: &&str| {
            let mut each = nodes.iter();
            each.any(|node| node.hostname == *whom || node.role.as_str() == *whom)
                || ROLES.contains(whom)
        };
        let unused = |whom: &str| {
            let mut each = nodes.iter();
            !each.any(|node| node.hostname == whom || node.role.as_str() == whom)
        };
        let (whom, path) = match text.split_once('=') {
            Some((whom, _)) if ROLES.contains(&whom) && unused(whom) => {
                crate::tell!(
                    "note: --patch {text} changes nothing: none of these machines is a {whom}"
                );
                continue;
            }
            Some((whom, path)) if known(&whom) => (Some(whom.to_owned()), path),
            Some((whom, _)) if !Path::new(text).exists() => {
                return Err(
                    Failure::usage(format!("--patch {text}: {whom} is no machine here"))
                        .next("write NAME=FILE or ROLE=FILE, or the file alone for all"),
                );
            }
            _ => (None, text.as_str()),
        };
        // talosctl writes a file as @FILE.
        let path = path
            .strip_prefix('@')
            .filter(|_| !Path::new(path).exists())
            .unwrap_or(path);
        patches.push(Patch {
            name: path.to_owned(),
            text: Secret::new(files::read_text(Path::new(path))?),
            whom,
        });
    }
    Ok(patches)
}

const ROLES: [&str; 3] = ["controlplane", "worker", "etcd"];
