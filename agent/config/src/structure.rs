//! Checks a YAML tree against the JSON Schema: unknown, missing and duplicate keys, and values of
//! the wrong type.
//!
//! An invalid value is reported and replaced by a placeholder. The validation rules can then check
//! the rest of the document, so that all problems are reported at once.

mod placeholder;
mod scalars;
mod short;

use std::collections::HashMap;
use std::ops::Range;

use placeholder::minimal_value_for_schema;
use serde_json::{Map, Value, json};

use crate::foreign_names;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::scalar::parse_yaml12_scalar;
use crate::schema::{
    LIST_AS_MAP_SCHEMA_KEYWORD, enum_values_with_descriptions, resolve_ref, schema_definitions,
};
use crate::suggest::{closest_match, unique_section_containing_field};
use crate::typography;
use crate::yaml::{SourcePosition, YamlKey, YamlNode, YamlValue};

/// The maximum number of entries in a list or mapping of a config.
const MAX_ENTRIES: usize = 1000;

/// The result of checking a document against its schema.
pub(crate) struct SchemaCheckedDocument {
    /// The document as JSON. Invalid values are replaced by placeholders, so it always
    /// deserializes.
    pub(crate) value: Value,
    /// The byte ranges of all secret values in the input.
    pub(crate) secrets: Vec<Range<usize>>,
}

/// Checks a document against the schema of `kind`, and adds any problems to `report`.
pub(crate) fn check_against_schema(
    node: &YamlNode,
    kind: &str,
    report: &mut ProblemReport<'_>,
) -> SchemaCheckedDocument {
    let holds_secrets = kind == crate::document::CLUSTER_SECRETS_KIND;
    let mut walk = SchemaWalker {
        kind,
        report,
        holds_secrets,
        secrets: Vec::new(),
    };
    let schema = &schema_definitions()[kind];
    let value = walk.value(node, schema, &DocumentPath::root());
    let value = value.unwrap_or_else(|| minimal_value_for_schema(schema));
    SchemaCheckedDocument {
        value,
        secrets: walk.secrets,
    }
}

struct SchemaWalker<'w, 'a> {
    kind: &'w str,
    report: &'w mut ProblemReport<'a>,
    holds_secrets: bool,
    secrets: Vec<Range<usize>>,
}

impl SchemaWalker<'_, '_> {
    fn value(&mut self, node: &YamlNode, schema: &Value, path: &DocumentPath) -> Option<Value> {
        if schema.get("writeOnly").is_some() {
            self.secrets.push(node.bytes.clone());
        }
        let schema = resolve_ref(schema);
        if matches!(node.body, YamlValue::Unsupported) {
            // The YAML parser already reported this value. Only exclude it from the validation
            // rules.
            self.report.mark_invalid(path);
            return None;
        }
        match schema.get("type").and_then(Value::as_str) {
            Some("object") => self.object(node, schema, path),
            Some("array") => self.array(node, schema, path),
            Some("boolean") => self.parse_boolean(node, path),
            Some("integer") => self.parse_integer_in_range(node, schema, path),
            Some("string") => self.text(node, path).map(Value::String),
            _ => match enum_values_with_descriptions(schema) {
                Some(words) => self.parse_enum_value(node, &words, path),
                None => self.free_form_value(node, path),
            },
        }
        .or_else(|| {
            self.report.mark_invalid(path);
            None
        })
    }

    fn report_wrong_type(
        &mut self,
        node: &YamlNode,
        path: &DocumentPath,
        expected: &str,
        hint: &str,
    ) {
        if let Some(error) = node
            .text()
            .and_then(typography::check_curly_quotes_and_invisibles)
        {
            return self.report.reject_subtree_at(node.place, path, error);
        }
        let message = format!("must be {expected}, but is {}", node.describe_type());
        let hint = if node.is_null() {
            "set a value for the empty YAML key, or remove the key"
        } else {
            hint
        };
        self.report
            .reject_subtree_at(node.place, path, ValueError::new(message).with_hint(hint));
    }

    fn object(&mut self, node: &YamlNode, schema: &Value, path: &DocumentPath) -> Option<Value> {
        let short;
        let entries = match &node.body {
            YamlValue::Map(entries) => entries,
            _ => match short::expand_shorthand(node, schema) {
                Some(entries) => {
                    short = entries;
                    &short
                }
                None => {
                    self.report_wrong_type(
                        node,
                        path,
                        "a mapping",
                        &short::mapping_syntax_hint(schema),
                    );
                    return None;
                }
            },
        };
        let empty = Map::new();
        let known = schema
            .get("properties")
            .and_then(Value::as_object)
            .unwrap_or(&empty);
        let others = schema.get("additionalProperties");
        let mut object = Map::new();
        let mut suggested_keys = Vec::new();
        if matches!(others, Some(Value::Object(_))) && !self.check_entry_count(entries.len(), path)
        {
            return None;
        }
        for (name, place, child) in self.unique_entries(entries, path) {
            if let Some(schema) = known.get(name) {
                if let Some(value) = self.value(child, schema, &path.key(name)) {
                    object.insert(name.to_owned(), value);
                }
            } else if others == Some(&Value::Bool(false)) {
                suggested_keys.extend(self.report_unknown_key(name, place, known, path));
            } else {
                let path = path.key(name);
                let value = match others {
                    Some(schema @ Value::Object(_)) => {
                        let value = self.value(child, schema, &path);
                        Some(value.unwrap_or_else(|| minimal_value_for_schema(schema)))
                    }
                    _ => self.free_form_value(child, &path),
                };
                object.insert(name.to_owned(), value.unwrap_or(Value::Null));
            }
        }
        for name in required_fields(schema) {
            if object.contains_key(name) {
                continue;
            }
            let child = path.key(name);
            let schema = &known[name];
            let reported = !self.report.is_path_valid(&child)
                || suggested_keys.iter().any(|word| word == name);
            if reported {
                self.report.mark_invalid(&child);
            } else {
                let summary = field_summary(schema);
                let place = self.report.position_of(path);
                self.report.reject_subtree_at(
                    place,
                    &child,
                    ValueError::new("required field is missing").with_hint(summary),
                );
            }
            object.insert(name.to_owned(), minimal_value_for_schema(schema));
        }
        Some(Value::Object(object))
    }

    /// Reports duplicate keys, and returns the entries with only the first occurrence of each key.
    fn unique_entries<'n>(
        &mut self,
        entries: &'n [(YamlKey, YamlNode)],
        path: &DocumentPath,
    ) -> Vec<(&'n str, SourcePosition, &'n YamlNode)> {
        let mut lines: HashMap<&str, usize> = HashMap::new();
        let mut distinct = Vec::with_capacity(entries.len());
        for (key, child) in entries {
            let Some(name) = key.text.as_deref() else {
                continue;
            };
            match lines.get(name) {
                None => {
                    lines.insert(name, key.place.line);
                    distinct.push((name, key.place, child));
                }
                Some(line) => {
                    let error = ValueError::new(format!(
                        "duplicate YAML key; the first one is on line {line}"
                    ))
                    .with_hint("remove one of the duplicate YAML keys");
                    let path = self.printable_path(name, path);
                    self.report.push_problem(key.place, &path, error);
                }
            }
        }
        distinct
    }

    /// Reports an unknown key. Returns the known key that was probably intended, if any.
    fn report_unknown_key(
        &mut self,
        key: &str,
        place: SourcePosition,
        known: &Map<String, Value>,
        path: &DocumentPath,
    ) -> Option<String> {
        if self.report.is_problem_limit_reached() {
            self.report
                .push_problem(place, path, ValueError::new("unknown field"));
            return None;
        }
        let names = || known.keys().map(String::as_str);
        // Most other tools call this field `dns`.
        let suggestion = match key {
            "dns" if known.contains_key("nameservers") => Some("nameservers"),
            _ => closest_match(key, names()),
        };
        let suggestion = suggestion.map(str::to_owned);
        let hint = if key == "<<" {
            "YAML merge keys (<<) are not supported; write the values out".to_owned()
        } else if let Some(instead) = foreign_names::unknown_field_hint(key, &path.to_string()) {
            instead.to_owned()
        } else if let Some(suggestion) = &suggestion {
            format!("did you mean {suggestion}?")
        } else if let Some(place) = unique_section_containing_field(self.kind, key) {
            format!("this field belongs under {place}")
        } else {
            format!("valid fields: {}", names().collect::<Vec<_>>().join(", "))
        };
        let path = self.printable_path(key, path);
        let error = typography::check_curly_quotes_and_invisibles(key);
        let error = error.unwrap_or_else(|| ValueError::new("unknown field").with_hint(hint));
        self.report.push_problem(place, &path, error);
        suggestion
    }

    /// Returns the path to print for an unknown or duplicate key. In a secrets document, wrong
    /// indentation can turn a secret into a key, so anything but a short alphabetic word is printed
    /// as `?`.
    fn printable_path(&self, key: &str, path: &DocumentPath) -> DocumentPath {
        let word = key.len() <= 24 && key.bytes().all(|byte| byte.is_ascii_alphabetic());
        path.key(if self.holds_secrets && !word {
            "?"
        } else {
            key
        })
    }

    /// Reports a collection with more than `MAX_ENTRIES` entries and returns `false`. The limit
    /// exists because some rules compare every pair of entries.
    fn check_entry_count(&mut self, entries: usize, path: &DocumentPath) -> bool {
        if entries > MAX_ENTRIES {
            let error = ValueError::new(format!(
                "the list or mapping has too many entries: {entries}"
            ));
            let hint =
                format!("at most {MAX_ENTRIES} entries are allowed in a YAML list or mapping");
            let place = self.report.position_of(path);
            self.report
                .reject_subtree_at(place, path, error.with_hint(hint));
        }
        entries <= MAX_ENTRIES
    }

    fn array(&mut self, node: &YamlNode, schema: &Value, path: &DocumentPath) -> Option<Value> {
        if let YamlValue::Map(entries) = &node.body
            && let Some([name, value]) = pair_field_names(&schema["items"])
        {
            return self.mapping_to_pair_list(entries, [name, value], path);
        }
        let YamlValue::List(entries) = &node.body else {
            self.report_wrong_type(
                node,
                path,
                "a list",
                "write each list entry on its own line, starting with \"- \"",
            );
            return None;
        };
        if !self.check_entry_count(entries.len(), path) {
            return None;
        }
        let items = &schema["items"];
        let entries = entries.iter().enumerate().map(|(index, entry)| {
            // Keep a placeholder for an invalid entry, so that later entries keep their indexes in
            // error paths.
            let value = self.value(entry, items, &path.index(index));
            value.unwrap_or_else(|| minimal_value_for_schema(items))
        });
        Some(Value::Array(entries.collect()))
    }

    /// Converts a `name: value` mapping into the list of name and value objects that the schema
    /// expects.
    fn mapping_to_pair_list(
        &mut self,
        entries: &[(YamlKey, YamlNode)],
        fields: [&str; 2],
        path: &DocumentPath,
    ) -> Option<Value> {
        if !self.check_entry_count(entries.len(), path) {
            return None;
        }
        let mut list = Vec::new();
        for (index, (name, _, child)) in self.unique_entries(entries, path).into_iter().enumerate()
        {
            let value = self.text(child, &path.index(index).key(fields[1]));
            let value = value.unwrap_or_else(|| {
                self.report.mark_invalid(&path.index(index));
                String::new()
            });
            list.push(json!({ fields[0]: name, fields[1]: value }));
        }
        Some(Value::Array(list))
    }

    /// Returns a string exactly as written, even if it looks like a number: `1.20` stays "1.20".
    fn text(&mut self, node: &YamlNode, path: &DocumentPath) -> Option<String> {
        match node.text() {
            Some(text) if !node.is_null() => {
                if let Some(error) = typography::check_curly_quotes_and_invisibles(text) {
                    self.report.reject_unless_stored_config(path, error);
                }
                Some(text.to_owned())
            }
            _ => {
                let hint = "write a single value; start a multi-line string with |";
                self.report_wrong_type(node, path, "text", hint);
                None
            }
        }
    }

    /// Converts a value that has no schema. Scalar types follow the YAML 1.2 core schema.
    fn free_form_value(&mut self, node: &YamlNode, path: &DocumentPath) -> Option<Value> {
        match &node.body {
            YamlValue::Unsupported => None,
            YamlValue::Scalar { text, .. }
                if typography::check_curly_quotes_and_invisibles(text).is_some() =>
            {
                if let Some(error) = typography::check_curly_quotes_and_invisibles(text) {
                    self.report.reject_unless_stored_config(path, error);
                }
                Some(Value::String(text.clone()))
            }
            YamlValue::Scalar { text, plain: false } => Some(Value::String(text.clone())),
            YamlValue::Scalar { text, plain: true } => {
                let value = parse_yaml12_scalar(text);
                if value.is_none() {
                    let error = ValueError::new("this number cannot be represented in JSON")
                        .with_hint("put the number in quotes to make it a string");
                    self.report.reject_subtree_at(node.place, path, error);
                }
                value
            }
            YamlValue::List(entries) => {
                let each = entries.iter().enumerate();
                Some(Value::Array(
                    each.map(|(index, entry)| {
                        self.free_form_value(entry, &path.index(index))
                            .unwrap_or(Value::Null)
                    })
                    .collect(),
                ))
            }
            YamlValue::Map(entries) => {
                let mut object = Map::new();
                for (name, _, child) in self.unique_entries(entries, path) {
                    let value = self.free_form_value(child, &path.key(name));
                    object.insert(name.to_owned(), value.unwrap_or(Value::Null));
                }
                Some(Value::Object(object))
            }
        }
    }
}

fn pair_field_names(items: &Value) -> Option<[&str; 2]> {
    let fields = resolve_ref(items)
        .get(LIST_AS_MAP_SCHEMA_KEYWORD)?
        .as_array()?;
    Some([fields.first()?.as_str()?, fields.get(1)?.as_str()?])
}

fn required_fields(schema: &Value) -> impl Iterator<Item = &str> {
    let names = schema.get("required").and_then(Value::as_array);
    names.into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the first sentence of a field's schema description, for use as a hint.
fn field_summary(schema: &Value) -> String {
    let described = schema
        .get("description")
        .or_else(|| resolve_ref(schema).get("description"));
    let text = described
        .and_then(Value::as_str)
        .unwrap_or("this field is required");
    let flat = text.split_whitespace().collect::<Vec<_>>().join(" ");
    flat.split(". ")
        .next()
        .unwrap_or_default()
        .trim_end_matches('.')
        .to_owned()
}
