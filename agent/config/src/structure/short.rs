//! Expands shorthand forms, such as `true` or `key=value:effect`, into the mappings that they
//! abbreviate.

use serde_json::Value;

use crate::scalar;
use crate::schema::{
    BOOL_SHORTHAND_FIELD, STRING_SHORTHAND_SCHEMA_KEYWORD, is_string_schema, resolve_ref,
};
use crate::yaml::{YamlKey, YamlNode, YamlValue};

/// Expands a scalar or list into mapping entries. Returns `None` if the schema allows no such
/// shorthand.
pub(super) fn expand_shorthand(
    node: &YamlNode,
    schema: &Value,
) -> Option<Vec<(YamlKey, YamlNode)>> {
    match &node.body {
        YamlValue::Scalar { text, plain } if !node.is_null() => {
            let switch =
                *plain && matches!(scalar::parse_yaml12_scalar(text), Some(Value::Bool(_)));
            if switch && schema["properties"].get(BOOL_SHORTHAND_FIELD).is_some() {
                return Some(vec![entry(node, BOOL_SHORTHAND_FIELD, text, true)]);
            }
            split_by_pattern(
                schema.get(STRING_SHORTHAND_SCHEMA_KEYWORD)?.as_str()?,
                node,
                text,
            )
        }
        // A list of `name=value` strings, the syntax of sysctl files and kubectl labels.
        YamlValue::List(items)
            if schema
                .get("additionalProperties")
                .is_some_and(is_string_schema) =>
        {
            let pair = |item: &YamlNode| {
                let (name, value) = item.text()?.split_once('=')?;
                Some(entry(item, name.trim(), value.trim(), false))
            };
            items.iter().map(pair).collect()
        }
        _ => None,
    }
}

/// Splits `text` into fields according to a pattern such as `key=value:effect`, in which `=value`
/// is optional. A pattern without separators names one field that takes the whole text.
fn split_by_pattern(
    pattern: &str,
    node: &YamlNode,
    text: &str,
) -> Option<Vec<(YamlKey, YamlNode)>> {
    let Some((front, last)) = pattern.split_once(':') else {
        return Some(vec![entry(node, pattern, text, false)]);
    };
    let (written, end) = text.rsplit_once(':')?;
    let (first, middle) = front.split_once('=')?;
    let mut entries = match written.split_once('=') {
        Some((name, value)) => vec![
            entry(node, first, name, false),
            entry(node, middle, value, false),
        ],
        None => vec![entry(node, first, written, false)],
    };
    entries.push(entry(node, last, end, false));
    Some(entries)
}

fn entry(at: &YamlNode, name: &str, text: &str, plain: bool) -> (YamlKey, YamlNode) {
    let key = YamlKey::new(Some(name.to_owned()), at.place);
    let text = text.to_owned();
    let body = YamlValue::Scalar { text, plain };
    let (place, bytes) = (at.place, at.bytes.clone());
    (key, YamlNode { place, bytes, body })
}

/// Returns a hint on how to write the mapping. The hint lists the fields if there are at most
/// eight.
pub(super) fn mapping_syntax_hint(schema: &Value) -> String {
    const MAX_LISTED_FIELDS: usize = 8;
    let properties = resolve_ref(schema)
        .get("properties")
        .and_then(Value::as_object);
    match properties {
        Some(properties) if properties.len() <= MAX_LISTED_FIELDS => {
            let names: Vec<_> = properties.keys().map(String::as_str).collect();
            let names = names.join(", ");
            format!("write the fields indented on the following lines: {names}")
        }
        Some(_) => "write the fields indented on the following lines".to_owned(),
        None => "write one indented name: value pair per line".to_owned(),
    }
}
