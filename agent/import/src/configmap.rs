//! Extracts kubeadm documents from a cluster's ConfigMaps, as printed by `kubectl get -o yaml`.

use machine_config::syntax::{YamlKey, YamlNode, YamlValue};

use super::InputFile;
use super::documents;
use super::input::ValueOrigin;
use super::state::ImportState;

/// The ConfigMap keys that contain a kubeadm, kubelet or kube-proxy document.
const DOCUMENT_KEYS: [&str; 4] = [
    "ClusterConfiguration",
    "ClusterStatus",
    "kubelet",
    "config.conf",
];
const KUBECONFIG_KEY: &str = "kubeconfig.conf";

/// Returns the documents inside a ConfigMap or a `List` of ConfigMaps, each with the file name to
/// show in findings. Any other node is returned unchanged.
pub(super) fn extract_documents(
    source: &InputFile,
    node: YamlNode,
    state: &mut ImportState,
) -> Vec<(String, YamlNode)> {
    let text = |key| node.get(key).and_then(YamlNode::text);
    let items = match (text("apiVersion"), text("kind")) {
        (Some("v1"), Some("List")) => node.get("items").map(|items| items.list_entries().to_vec()),
        (Some("v1"), Some("ConfigMap")) => return data(source, node, state),
        _ => None,
    };
    let Some(items) = items else {
        return vec![(source.name.clone(), node)];
    };
    let items = items.into_iter();
    items.flat_map(|item| data(source, item, state)).collect()
}

fn data(source: &InputFile, node: YamlNode, state: &mut ImportState) -> Vec<(String, YamlNode)> {
    let entries = match node.get("data").map(|data| &data.body) {
        Some(YamlValue::Map(entries)) => entries.as_slice(),
        _ => &[],
    };
    let named = |key: &str| {
        entries
            .iter()
            .any(|(found, _)| found.text.as_deref() == Some(key))
    };
    if !DOCUMENT_KEYS.iter().any(|key| named(key)) {
        return vec![(source.name.clone(), node)];
    }
    let mut found = Vec::new();
    for (key, value) in entries {
        let name = key.text.as_deref().unwrap_or_default();
        if DOCUMENT_KEYS.contains(&name) {
            let (file, text) = embedded_text(source, key, value);
            let nodes = documents::parse(&text, &file, state);
            found.extend(nodes.into_iter().map(|node| (file.clone(), node)));
            continue;
        }
        let (why, instead) = match name {
            KUBECONFIG_KEY => (
                "this kubeconfig is not imported: machines generate their own kubeconfig files",
                "no action is needed for the kubeconfig in the ConfigMap",
            ),
            _ => (
                "this ConfigMap key is not a kubeadm document, so it is not imported",
                "remove this key from the ConfigMap that you import",
            ),
        };
        let origin = ValueOrigin::File {
            file: source.name.clone(),
            kind: "ConfigMap",
            path: super::draft::field_path(&["data", name]),
            place: key.place,
        };
        state.record_skipped(&origin, why, instead);
    }
    found
}

/// Returns a file name and the embedded text, padded so that lines and columns in findings match
/// the enclosing file.
fn embedded_text(source: &InputFile, key: &YamlKey, value: &YamlNode) -> (String, String) {
    let text = value.text().unwrap_or_default();
    let whole = std::str::from_utf8(&source.bytes).unwrap_or_default();
    let above = key.place.line;
    let mut lines = whole.lines().skip(above.saturating_sub(1));
    let head = lines.next().and_then(|line| line.split_once(':'));
    let block = head.is_some_and(|(_, rest)| rest.trim_start().starts_with('|'));
    if !block || text.starts_with("---") || text.contains("\n---") {
        let key = key.text.as_deref().unwrap_or_default();
        return (format!("{} {key}", source.name), text.to_owned());
    }
    let first = lines.find(|line| !line.trim().is_empty());
    let first = first.unwrap_or_default();
    let indent = " ".repeat(first.len() - first.trim_start_matches(' ').len());
    let mut moved = "\n".repeat(above);
    for line in text.lines() {
        if !line.is_empty() {
            moved.push_str(&indent);
        }
        moved.push_str(line);
        moved.push('\n');
    }
    (source.name.clone(), moved)
}
