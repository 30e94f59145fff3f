//! ConfigMaps in which a cluster keeps kubeadm's documents, as `kubectl get -o yaml` prints them.

use machine_config::syntax::{Body, Key, Node};

use super::Source;
use super::account::Account;
use super::documents;
use super::input::Origin;

/// Keys that hold a document, and one beside them that is of no use.
const KEYS: [&str; 4] = [
    "ClusterConfiguration",
    "ClusterStatus",
    "kubelet",
    "config.conf",
];
const KUBECONFIG: &str = "kubeconfig.conf";

/// The documents inside a node, each with what its file is called; the node itself where it is no such ConfigMap.
pub(super) fn open(source: &Source, node: Node, account: &mut Account) -> Vec<(String, Node)> {
    let text = |key| node.get(key).and_then(Node::text);
    let items = match (text("apiVersion"), text("kind")) {
        (Some("v1"), Some("List")) => node.get("items").map(|items| items.entries().to_vec()),
        (Some("v1"), Some("ConfigMap")) => return data(source, node, account),
        _ => None,
    };
    let Some(items) = items else {
        return vec![(source.name.clone(), node)];
    };
    let items = items.into_iter();
    items.flat_map(|item| data(source, item, account)).collect()
}

fn data(source: &Source, node: Node, account: &mut Account) -> Vec<(String, Node)> {
    let entries = match node.get("data").map(|data| &data.body) {
        Some(Body::Map(entries)) => entries.as_slice(),
        _ => &[],
    };
    let named = |key: &str| {
        entries
            .iter()
            .any(|(found, _)| found.text.as_deref() == Some(key))
    };
    if !KEYS.iter().any(|key| named(key)) {
        return vec![(source.name.clone(), node)];
    }
    let mut found = Vec::new();
    for (key, value) in entries {
        let name = key.text.as_deref().unwrap_or_default();
        if KEYS.contains(&name) {
            let (file, text) = placed(source, key, value);
            let nodes = documents::parse(&text, &file, account);
            found.extend(nodes.into_iter().map(|node| (file.clone(), node)));
            continue;
        }
        let (why, instead) = match name {
            KUBECONFIG => ("machines make their own", "nothing is needed"),
            _ => ("is no document of kubeadm's", "remove it"),
        };
        let origin = Origin::Written {
            file: source.name.clone(),
            kind: "ConfigMap",
            path: super::draft::at(&["data", name]),
            place: key.place,
        };
        account.leave(&origin, why, instead);
    }
    found
}

/// The text of a value, moved to where it is in its file: what is said of it has the right place then.
fn placed(source: &Source, key: &Key, value: &Node) -> (String, String) {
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
