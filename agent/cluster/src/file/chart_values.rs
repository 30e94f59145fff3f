//! Finds mistakes in a chart's values, and encodes the values for Helm. No message quotes a key or
//! a value, because the file may be encrypted.

use machine_config::ValueError;
use machine_config::scalar::parse_helm_scalar;
use machine_config::yaml::{YamlNode, YamlValue};
use serde_json::Value;

use super::fields::FieldReader;

/// Refuses an object of a Helm controller, whose fields the chart would ignore.
pub(super) fn controller_object_error(document: &YamlNode) -> Option<ValueError> {
    document.get("spec")?;
    let kind = document.get("kind")?.text()?;
    let field = match kind {
        "HelmRelease" => "spec.values",
        "HelmChart" | "HelmChartConfig" => "spec.valuesContent",
        _ => return None,
    };
    let error = ValueError::new(format!("is a {kind} object, not a chart's values"));
    Some(error.with_hint(format!("use only the content of {field}")))
}

pub(super) fn warn_about_keys(fields: &mut FieldReader, node: &YamlNode, is_top_level: bool) {
    for entry in node.list_entries() {
        warn_about_keys(fields, entry, false);
    }
    let YamlValue::Map(entries) = &node.body else {
        return;
    };
    for (key, value) in entries {
        let name = key.text.as_deref().unwrap_or_default();
        if key.plain && is_renamed_by_helm(name) {
            fields.warn(
                key.place,
                "a key in the chart's values is kept as text, but helm install would read a \
                 boolean or a number; put the key in quotes",
            );
        } else if is_top_level && name.contains('.') {
            fields.warn(
                key.place,
                "a top-level key in the chart's values contains a dot, which does not select a \
                 nested value; write a: {b: VALUE} instead of a.b: VALUE",
            );
        }
        if key.overrides_later_merge {
            fields.warn(
                key.place,
                "a key in the chart's values overrides a later << merge, but helm install would \
                 use the merged value; move << to the start of the mapping",
            );
        }
        warn_about_keys(fields, value, false);
    }
}

fn is_renamed_by_helm(key: &str) -> bool {
    let renamed = match parse_helm_scalar(key) {
        Value::Bool(value) => value.to_string(),
        Value::Number(value) => value.to_string(),
        _ => return false,
    };
    renamed.trim_end_matches(".0") != key
}

/// Returns JSON. Helm parses the JSON as YAML 1.1, so this also escapes the characters that YAML
/// forbids or treats as line breaks.
pub(super) fn encode(values: &Value) -> String {
    let mut text = String::new();
    for character in values.to_string().chars() {
        match character {
            '\u{7f}'..='\u{9f}'
            | '\u{2028}'
            | '\u{2029}'
            | '\u{feff}'
            | '\u{fffe}'
            | '\u{ffff}' => {
                text.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => text.push(character),
        }
    }
    text
}
