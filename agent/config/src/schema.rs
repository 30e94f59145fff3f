//! The JSON Schema of the config documents. Editors use it, and [`crate::structure`] validates
//! documents against it.

use std::sync::OnceLock;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::document::{
    CLUSTER_SECRETS_KIND, MACHINE_CONFIG_KIND, MachineDocument, SecretsDocument,
};

/// The schema keyword for a mapping that may be written as a string. It names the field that the
/// string sets, or a pattern of fields such as `key=value:effect`.
pub(crate) const STRING_SHORTHAND_SCHEMA_KEYWORD: &str = "x-text";

/// The field that is set if a boolean is written in place of a mapping.
pub(crate) const BOOL_SHORTHAND_FIELD: &str = "enabled";

/// The schema keyword for list entries that may be written as a mapping. It names the two fields
/// that each key and value set.
pub(crate) const LIST_AS_MAP_SCHEMA_KEYWORD: &str = "x-pair";

/// Returns the JSON Schema (2020-12) of a `MachineConfig` or `ClusterSecrets` document, for
/// editors.
#[must_use]
pub fn json_schema() -> Value {
    let mut definitions = schema_definitions().clone();
    definitions.sort_keys();
    definitions.values_mut().for_each(allow_short_forms);
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "machined/v1 document",
        "oneOf": [
            { "$ref": format!("#/$defs/{MACHINE_CONFIG_KIND}") },
            { "$ref": format!("#/$defs/{CLUSTER_SECRETS_KIND}") },
        ],
        "$defs": definitions,
    })
}

/// Returns all named schema definitions. They are cached, because generating them takes about a
/// millisecond.
pub(crate) fn schema_definitions() -> &'static Map<String, Value> {
    static DEFINITIONS: OnceLock<Map<String, Value>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| {
        let mut generator = SchemaGenerator::new(SchemaSettings::draft2020_12());
        generator.subschema_for::<MachineDocument>();
        generator.subschema_for::<SecretsDocument>();
        let mut definitions = generator.take_definitions(true);
        definitions.values_mut().for_each(simplify);
        definitions
    })
}

/// Returns the definition that a `$ref` points to, or the schema itself if it has no `$ref`.
pub(crate) fn resolve_ref(schema: &Value) -> &Value {
    let name = schema
        .get("$ref")
        .and_then(Value::as_str)
        .and_then(|name| name.rsplit('/').next());
    match name.and_then(|name| schema_definitions().get(name)) {
        Some(definition) => definition,
        None => schema,
    }
}

/// Whether the schema's type is `string`.
pub(crate) fn is_string_schema(schema: &Value) -> bool {
    schema.get("type") == Some(&json!("string"))
}

/// Returns an enum's values with their descriptions, or `None` if the schema is not an enum.
pub(crate) fn enum_values_with_descriptions(schema: &Value) -> Option<Vec<(&str, &str)>> {
    if let Some(words) = schema.get("enum").and_then(Value::as_array) {
        return Some(
            words
                .iter()
                .filter_map(Value::as_str)
                .map(|word| (word, ""))
                .collect(),
        );
    }
    let variants = schema.get("oneOf").and_then(Value::as_array)?;
    let word = |variant| -> Option<(&str, &str)> {
        let variant: &Value = variant;
        let word = variant.get("const")?.as_str()?;
        Some((
            word,
            variant
                .get("description")
                .and_then(Value::as_str)
                .unwrap_or_default(),
        ))
    };
    variants.iter().map(word).collect()
}

/// Extends a schema with the short forms that the parser accepts: unquoted numbers and booleans as
/// strings, and the shorthands for mappings and lists.
fn allow_short_forms(schema: &mut Value) {
    match schema {
        Value::Object(object) => {
            let word = object.contains_key("const") || object.contains_key("enum");
            let secret = object.contains_key("writeOnly");
            if !word && !secret && object.get("type") == Some(&json!("string")) {
                object.insert("type".to_owned(), json!(["string", "number", "boolean"]));
            }
            let has_enabled_field = object
                .get("properties")
                .is_some_and(|properties| properties.get(BOOL_SHORTHAND_FIELD).is_some());
            let is_string_map = object
                .get("additionalProperties")
                .is_some_and(is_string_schema);
            object.values_mut().for_each(allow_short_forms);
            object.remove(LIST_AS_MAP_SCHEMA_KEYWORD);
            let pairs = object
                .get("items")
                .is_some_and(|items| resolve_ref(items).get(LIST_AS_MAP_SCHEMA_KEYWORD).is_some());
            let short = if pairs {
                let values = json!({ "type": ["string", "number", "boolean"] });
                Some(json!({ "type": "object", "additionalProperties": values }))
            } else if object.remove(STRING_SHORTHAND_SCHEMA_KEYWORD).is_some() {
                Some(json!({ "type": ["string", "number", "boolean"] }))
            } else if has_enabled_field {
                Some(json!({ "type": "boolean" }))
            } else if is_string_map {
                Some(json!({ "type": "array", "items": { "type": "string" } }))
            } else {
                None
            };
            if let Some(short) = short {
                let description = object.remove("description");
                let long = std::mem::take(object);
                object.extend(description.map(|text| ("description".to_owned(), text)));
                object.insert("anyOf".to_owned(), json!([long, short]));
            }
        }
        Value::Array(entries) => entries.iter_mut().for_each(allow_short_forms),
        _ => {}
    }
}

/// Removes the `null` that schemars allows for optional fields, which must be omitted instead. Also
/// replaces number formats that editors do not know.
fn simplify(schema: &mut Value) {
    match schema {
        Value::Object(object) => {
            if let Some(Value::Array(types)) = object.get_mut("type") {
                types.retain(|kind| kind != "null");
                if let [only] = types.as_slice() {
                    let only = only.clone();
                    object.insert("type".to_owned(), only);
                }
            }
            if let Some(Value::Array(choices)) = object.get_mut("anyOf") {
                choices.retain(|choice| choice != &json!({ "type": "null" }));
                if let [Value::Object(only)] = choices.as_slice() {
                    let only = only.clone();
                    object.remove("anyOf");
                    object.extend(only);
                }
            }
            if object.get("default") == Some(&Value::Null) {
                object.remove("default");
            }
            if object
                .get("format")
                .is_some_and(|format| format == "uint32")
            {
                object.remove("format");
                object.insert("maximum".to_owned(), json!(u32::MAX));
            }
            object.values_mut().for_each(simplify);
        }
        Value::Array(entries) => entries.iter_mut().for_each(simplify),
        _ => {}
    }
}
