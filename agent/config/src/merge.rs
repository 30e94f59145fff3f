//! Merges YAML trees, keeping each value as it was written.

use crate::yaml::{YamlKey, YamlNode, YamlValue};

/// Returns the value of a mapping's field, or `None` if the field is missing or the node is not a
/// mapping.
pub fn field_mut<'n>(node: &'n mut YamlNode, name: &str) -> Option<&'n mut YamlNode> {
    let YamlValue::Map(entries) = &mut node.body else {
        return None;
    };
    let mut entries = entries.iter_mut();
    entries
        .find(|(key, _)| key.text.as_deref() == Some(name))
        .map(|(_, node)| node)
}

/// Removes the fields of a mapping whose names do not satisfy the predicate.
pub fn retain_fields(node: &mut YamlNode, keep: impl Fn(&str) -> bool) {
    if let YamlValue::Map(entries) = &mut node.body {
        entries.retain(|(key, _)| key.text.as_deref().is_some_and(&keep));
    }
}

/// Recursively adds the fields of `defaults` that `node` lacks.
pub fn fill_missing_fields(node: &mut YamlNode, defaults: YamlNode) {
    let YamlValue::Map(entries) = defaults.body else {
        return;
    };
    for (key, value) in entries {
        let name = key.text.clone().unwrap_or_default();
        match field_mut(node, &name) {
            Some(existing) => fill_missing_fields(existing, value),
            None => push_field(node, key, value),
        }
    }
}

/// Applies a JSON merge patch (RFC 7396) to `node`.
pub fn apply_merge_patch(node: &mut YamlNode, patch: YamlNode) {
    let YamlValue::Map(entries) = patch.body else {
        *node = patch;
        return;
    };
    if !matches!(node.body, YamlValue::Map(_)) {
        node.body = YamlValue::Map(Vec::new());
    }
    for (key, value) in entries {
        let name = key.text.clone().unwrap_or_default();
        if value.is_null() {
            retain_fields(node, |key| key != name);
            continue;
        }
        match field_mut(node, &name) {
            Some(existing) => apply_merge_patch(existing, value),
            None => push_field(node, key, value),
        }
    }
}

/// Whether two trees have the same values, ignoring quotes and the order of keys.
pub fn same_value(first: &YamlNode, second: &YamlNode) -> bool {
    match (&first.body, &second.body) {
        (YamlValue::List(left), YamlValue::List(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| same_value(a, b))
        }
        (YamlValue::Map(left), YamlValue::Map(right)) => {
            left.len() == right.len()
                && left.iter().all(|(key, value)| {
                    let other = key.text.as_deref().and_then(|name| second.get(name));
                    other.is_some_and(|other| same_value(value, other))
                })
        }
        (YamlValue::Scalar { .. }, YamlValue::Scalar { .. }) => first.text() == second.text(),
        _ => false,
    }
}

fn push_field(node: &mut YamlNode, key: YamlKey, value: YamlNode) {
    if let YamlValue::Map(entries) = &mut node.body {
        entries.push((key, value));
    }
}
