//! Handles duplicate keys in YAML mappings the way kubeadm and Talos do.

use std::collections::HashMap;

use machine_config::Fault;
use machine_config::syntax::{Body, Node, Path};

use super::account::Account;
use super::documents::written;

/// The keys that identify a document. If one is duplicated, the `---` between two documents is
/// probably missing.
const WHICH: [&str; 2] = ["apiVersion", "kind"];

/// Keeps only the last occurrence of each duplicate key, as kubeadm does, and reports the others as
/// skipped.
pub(super) fn last_counts(node: &mut Node, file: &str, path: &Path, account: &mut Account) {
    match &mut node.body {
        Body::Map(entries) => {
            let mut lines = HashMap::new();
            entries.reverse();
            entries.retain_mut(|(key, child)| {
                let Some(name) = key.text.clone() else {
                    return true;
                };
                let path = path.key(&name);
                let Some(last) = lines.get(&name) else {
                    last_counts(child, file, &path, account);
                    lines.insert(name, key.place.line);
                    return true;
                };
                if child.is_nothing() {
                    return false;
                }
                let instead = if path.steps().len() == 1 && WHICH.contains(&name.as_str()) {
                    "separate the two documents with ---"
                } else {
                    "merge the duplicate keys"
                };
                let why = format!("is repeated on line {last}, and kubeadm uses only that last value");
                account.leave(&written(file, "", path, key.place), &why, instead);
                false
            });
            entries.reverse();
        }
        Body::List(entries) => {
            for (index, child) in entries.iter_mut().enumerate() {
                last_counts(child, file, &path.index(index), account);
            }
        }
        _ => {}
    }
}

/// Records an error for each duplicate key, because Talos rejects such documents.
pub(super) fn refuse(node: &Node, file: &str, path: &Path, account: &mut Account) {
    match &node.body {
        Body::Map(entries) => {
            let mut lines = HashMap::new();
            for (key, child) in entries {
                let Some(name) = key.text.as_deref() else {
                    continue;
                };
                let path = path.key(name);
                if let Some(line) = lines.insert(name, key.place.line) {
                    let message = format!("duplicate key; the first one is on line {line}");
                    let origin = written(file, "", path.clone(), key.place);
                    account.refuse(&origin, Fault::new(message).hint("remove one of the duplicate keys"));
                }
                refuse(child, file, &path, account);
            }
        }
        Body::List(entries) => {
            for (index, child) in entries.iter().enumerate() {
                refuse(child, file, &path.index(index), account);
            }
        }
        _ => {}
    }
}
