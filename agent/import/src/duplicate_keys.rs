//! Handles duplicate keys in YAML mappings the way kubeadm and Talos do.

use std::collections::HashMap;

use machine_config::ValueError;
use machine_config::syntax::{DocumentPath, YamlNode, YamlValue};

use super::documents::file_origin;
use super::state::ImportState;

/// The keys that identify a document. If one is duplicated, the `---` between two documents is
/// probably missing.
const HEADER_KEYS: [&str; 2] = ["apiVersion", "kind"];

/// Keeps only the last occurrence of each duplicate key, as kubeadm does, and reports the others as
/// skipped.
pub(super) fn keep_last_duplicate(
    node: &mut YamlNode,
    file: &str,
    path: &DocumentPath,
    state: &mut ImportState,
) {
    match &mut node.body {
        YamlValue::Map(entries) => {
            let mut lines = HashMap::new();
            entries.reverse();
            entries.retain_mut(|(key, child)| {
                let Some(name) = key.text.clone() else {
                    return true;
                };
                let path = path.key(&name);
                let Some(last) = lines.get(&name) else {
                    keep_last_duplicate(child, file, &path, state);
                    lines.insert(name, key.place.line);
                    return true;
                };
                if child.is_null() {
                    return false;
                }
                let instead = if path.segments().len() == 1 && HEADER_KEYS.contains(&name.as_str())
                {
                    "separate the two YAML documents with ---"
                } else {
                    "merge the duplicate YAML keys"
                };
                let why = format!(
                    "the key is repeated on line {last}, and kubeadm uses only that last value"
                );
                state.record_skipped(&file_origin(file, "", path, key.place), &why, instead);
                false
            });
            entries.reverse();
        }
        YamlValue::List(entries) => {
            for (index, child) in entries.iter_mut().enumerate() {
                keep_last_duplicate(child, file, &path.index(index), state);
            }
        }
        _ => {}
    }
}

/// Records an error for each duplicate key, because Talos rejects such documents.
pub(super) fn reject_duplicates(
    node: &YamlNode,
    file: &str,
    path: &DocumentPath,
    state: &mut ImportState,
) {
    match &node.body {
        YamlValue::Map(entries) => {
            let mut lines = HashMap::new();
            for (key, child) in entries {
                let Some(name) = key.text.as_deref() else {
                    continue;
                };
                let path = path.key(name);
                if let Some(line) = lines.insert(name, key.place.line) {
                    let message = format!("duplicate YAML key; the first one is on line {line}");
                    let origin = file_origin(file, "", path.clone(), key.place);
                    state.record_error(
                        &origin,
                        ValueError::new(message).with_hint("remove one of the duplicate YAML keys"),
                    );
                }
                reject_duplicates(child, file, &path, state);
            }
        }
        YamlValue::List(entries) => {
            for (index, child) in entries.iter().enumerate() {
                reject_duplicates(child, file, &path.index(index), state);
            }
        }
        _ => {}
    }
}
