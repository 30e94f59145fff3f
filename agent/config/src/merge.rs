//! Merges YAML trees, keeping each value as it was written.

use crate::yaml::{Body, Key, Node};

/// Returns the value of a mapping's field, or `None` if the field is missing or the node is not a
/// mapping.
pub(crate) fn field<'n>(node: &'n mut Node, name: &str) -> Option<&'n mut Node> {
    let Body::Map(entries) = &mut node.body else {
        return None;
    };
    let mut entries = entries.iter_mut();
    entries
        .find(|(key, _)| key.text.as_deref() == Some(name))
        .map(|(_, node)| node)
}

/// Removes the fields of a mapping whose names do not satisfy the predicate.
pub(crate) fn retain(node: &mut Node, kept: impl Fn(&str) -> bool) {
    if let Body::Map(entries) = &mut node.body {
        entries.retain(|(key, _)| key.text.as_deref().is_some_and(&kept));
    }
}

/// Recursively adds the fields of `defaults` that `node` lacks.
pub(crate) fn fill(node: &mut Node, below: Node) {
    let Body::Map(entries) = below.body else {
        return;
    };
    for (key, value) in entries {
        let name = key.text.clone().unwrap_or_default();
        match field(node, &name) {
            Some(own) => fill(own, value),
            None => push(node, key, value),
        }
    }
}

/// Applies a JSON merge patch (RFC 7396) to `node`.
pub(crate) fn overlay(node: &mut Node, patch: Node) {
    let Body::Map(entries) = patch.body else {
        *node = patch;
        return;
    };
    if !matches!(node.body, Body::Map(_)) {
        node.body = Body::Map(Vec::new());
    }
    for (key, value) in entries {
        let name = key.text.clone().unwrap_or_default();
        if value.is_nothing() {
            retain(node, |key| key != name);
            continue;
        }
        match field(node, &name) {
            Some(own) => overlay(own, value),
            None => push(node, key, value),
        }
    }
}

fn push(node: &mut Node, key: Key, value: Node) {
    if let Body::Map(entries) = &mut node.body {
        entries.push((key, value));
    }
}
