//! Placeholder values that replace invalid values during validation.

use serde_json::Value;

use super::required_fields;
use crate::schema::{enum_values_with_descriptions, resolve_ref};

/// Returns the minimal value that matches `schema`, to replace a value that was reported as
/// invalid.
pub(super) fn minimal_value_for_schema(schema: &Value) -> Value {
    let schema = resolve_ref(schema);
    match schema.get("type").and_then(Value::as_str) {
        Some("object") => {
            let fields = required_fields(schema).map(|name| {
                (
                    name.to_owned(),
                    minimal_value_for_schema(&schema["properties"][name]),
                )
            });
            Value::Object(fields.collect())
        }
        Some("array") => Value::Array(Vec::new()),
        Some("boolean") => Value::Bool(false),
        Some("integer") => Value::from(schema.get("minimum").and_then(Value::as_u64).unwrap_or(0)),
        _ => {
            let word = enum_values_with_descriptions(schema)
                .and_then(|words| words.first().map(|(word, _)| *word));
            Value::String(word.unwrap_or_default().to_owned())
        }
    }
}
