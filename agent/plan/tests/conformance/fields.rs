//! Flattens documents into fields, each a path and a value, so that they can be compared.

use std::collections::BTreeMap;

use serde_json::Value;

pub(crate) type Fields = BTreeMap<String, String>;

pub(crate) fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

pub(crate) fn fields_of(value: &Value) -> Fields {
    let mut fields = Fields::new();
    flatten("", value, &mut fields);
    fields
}

/// Parses the flags in a `kubeadm-flags.env` file.
pub(crate) fn flags(text: &str) -> Fields {
    let line = text.trim().strip_prefix("KUBELET_KUBEADM_ARGS=\"").unwrap();
    let mut fields = Fields::new();
    flatten_command("", line.strip_suffix('"').unwrap().split(' '), &mut fields);
    fields
}

/// Adds the fields of `value` to `fields`. List items are keyed by name and arguments by flag, so
/// that their order does not matter.
pub(crate) fn flatten(path: &str, value: &Value, fields: &mut Fields) {
    if is_zero_value(value) {
        return;
    }
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let path = if path.is_empty() {
                    key.clone()
                } else {
                    format!("{path}.{key}")
                };
                flatten(&path, value, fields);
            }
        }
        Value::Array(items) if path.ends_with("command") => {
            let words = items.iter().map(|word| word.as_str().unwrap());
            flatten_command(path, words, fields);
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let name = item["name"]
                    .as_str()
                    .map_or_else(|| index.to_string(), str::to_owned);
                flatten(&format!("{path}[{name}]"), item, fields);
            }
        }
        Value::String(text) => put(fields, path.to_owned(), text),
        scalar => put(fields, path.to_owned(), &scalar.to_string()),
    }
}

/// Whether this is a zero value. Go serializes unset fields as zero values, which mean the same as
/// omitted fields.
fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        // Durations and quantities are strings.
        Value::String(text) => ["", "0s", "0"].contains(&text.as_str()),
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Object(map) => map.values().all(is_zero_value),
        Value::Array(items) => items.is_empty(),
        Value::Bool(_) => false,
    }
}

fn flatten_command<'a>(path: &str, words: impl Iterator<Item = &'a str>, fields: &mut Fields) {
    for word in words {
        let (name, value) = match word.strip_prefix("--") {
            Some(flag) => flag.split_once('=').unwrap(),
            None => ("", word),
        };
        put(fields, format!("{path}[{name}]"), value);
    }
}

fn put(fields: &mut Fields, path: String, value: &str) {
    let previous = fields.insert(path.clone(), value.to_owned());
    assert_eq!(previous, None, "{path} is given twice");
}
