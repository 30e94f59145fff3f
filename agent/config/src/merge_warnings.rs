//! Warns about patches that probably remove earlier settings by accident. The cluster file and
//! `gen config` share these warnings.

use serde_json::Value;

use crate::document::MACHINE_CONFIG_KIND;
use crate::merge::same_value;
use crate::path::DocumentPath;
use crate::schema::{
    BOOL_SHORTHAND_FIELD, STRING_SHORTHAND_SCHEMA_KEYWORD, resolve_ref, schema_definitions,
};
use crate::yaml::{SourcePosition, YamlNode, YamlValue};

/// Finds the settings that a patch loses. Positions must identify their file.
pub struct MergeChecker<'a> {
    /// Returns the file and line of a position, or `None` for a generated value.
    pub locate: &'a dyn Fn(SourcePosition) -> Option<String>,
    /// The name of the source of the generated values.
    pub generated: &'a str,
    pub warnings: &'a mut Vec<String>,
}

impl MergeChecker<'_> {
    /// Adds the warnings for merging `patch` into the machine config `current`.
    pub fn check(&mut self, current: &YamlNode, patch: &YamlNode) {
        let schema = schema_definitions()
            .get(MACHINE_CONFIG_KIND)
            .unwrap_or(&Value::Null);
        self.check_field(current, patch, &DocumentPath::root(), schema);
    }

    fn check_field(
        &mut self,
        current: &YamlNode,
        patch: &YamlNode,
        path: &DocumentPath,
        schema: &Value,
    ) {
        let schema = resolve_ref(schema);
        if let (YamlValue::Map(_), YamlValue::Map(entries)) = (&current.body, &patch.body) {
            for (key, value) in entries {
                let name = key.text.as_deref().unwrap_or_default();
                if let Some(existing) = current.get(name) {
                    self.check_field(
                        existing,
                        value,
                        &path.key(name),
                        &schema["properties"][name],
                    );
                }
            }
            return;
        }
        let in_file = (self.locate)(current.place);
        let earlier = in_file.as_deref().unwrap_or(self.generated);
        let dropped = dropped_list_entries(current, patch);
        let problem = if patch.is_null() && patch.bytes.is_empty() {
            Some(format!(
                "has no value, which removes the settings from {earlier}; delete the key to keep \
                 them, or write null to remove them"
            ))
        } else if dropped > 0 && in_file.is_some() {
            Some(format!(
                "replaces the list from {earlier} and drops {dropped} of its entries; lists are not merged"
            ))
        } else if current.is_null() || patch.is_null() {
            None
        } else {
            short_form_loss(current, patch, schema, earlier)
        };
        if let Some(problem) = problem {
            let place = (self.locate)(patch.place);
            let place = place.as_deref().unwrap_or(self.generated);
            self.warnings.push(format!("{place}: {path} {problem}"));
        }
    }
}

/// Counts the entries that a list replaces. Other tools append to lists, so users may expect that.
fn dropped_list_entries(current: &YamlNode, patch: &YamlNode) -> usize {
    match (&current.body, &patch.body) {
        // An empty list clears the field on purpose.
        (_, YamlValue::List(new)) if new.is_empty() => 0,
        (YamlValue::Map(old), YamlValue::List(_)) => old.len(),
        (YamlValue::List(old), YamlValue::List(_) | YamlValue::Map(_)) => {
            let new = patch.list_entries();
            let is_kept = |entry| new.iter().any(|other| same_value(entry, other));
            old.iter().filter(|entry| !is_kept(entry)).count()
        }
        _ => 0,
    }
}

/// Describes what is lost if a mapping and its short form meet, which replace each other. No message
/// quotes a value, because a patch may be encrypted.
fn short_form_loss(
    current: &YamlNode,
    patch: &YamlNode,
    schema: &Value,
    earlier: &str,
) -> Option<String> {
    let has_switch = schema["properties"].get(BOOL_SHORTHAND_FIELD).is_some();
    let field = schema[STRING_SHORTHAND_SCHEMA_KEYWORD].as_str();
    let field = field.or(has_switch.then_some(BOOL_SHORTHAND_FIELD))?;
    match (&current.body, &patch.body) {
        (YamlValue::Map(old), YamlValue::Scalar { .. }) => {
            let names = old.iter().filter_map(|(key, _)| key.text.as_deref());
            let lost: Vec<_> = names.filter(|name| *name != field).collect();
            (!lost.is_empty()).then(|| {
                format!(
                    "is a short form, which removes {} from {earlier}; write {{{field}: VALUE}} to keep \
                     these settings, and add null for each one that you want to remove",
                    lost.join(", ")
                )
            })
        }
        (YamlValue::Scalar { text, .. }, YamlValue::Map(_)) => {
            let is_default = match &schema["properties"][field]["default"] {
                Value::String(default) => default == text,
                Value::Bool(default) => default.to_string().eq_ignore_ascii_case(text),
                _ => false,
            };
            (patch.get(field).is_none() && !is_default).then(|| {
                format!(
                    "replaces the short form from {earlier}, so {field} gets its default value; \
                     write the earlier setting as {{{field}: VALUE}} to keep it"
                )
            })
        }
        _ => None,
    }
}

/// Gives each missing value an empty byte range and the position of its key. The parser reports
/// such a value as `~`, so only the source distinguishes it from a written null.
pub fn mark_missing_values(node: &mut YamlNode, source: &str) {
    match &mut node.body {
        YamlValue::Map(entries) => {
            for (key, value) in entries {
                let written = source.get(value.bytes.clone()).map(str::trim);
                if value.is_null() && written != value.text() {
                    value.bytes = 0..0;
                    value.place = key.place;
                }
                mark_missing_values(value, source);
            }
        }
        YamlValue::List(entries) => {
            for entry in entries {
                mark_missing_values(entry, source);
            }
        }
        _ => {}
    }
}
