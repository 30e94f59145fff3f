//! Generates the config reference from the JSON Schema.

use std::fmt::Write as _;

use serde_json::Value;

use crate::document::{CLUSTER_SECRETS_KIND, MACHINE_CONFIG_KIND};
use crate::schema::{enum_values_with_descriptions, resolve_ref, schema_definitions};

/// Returns the content of `docs/config-reference.md`, which lists every field with its type,
/// default and description.
#[must_use]
pub fn reference_markdown() -> String {
    let mut out = String::from(INTRODUCTION);
    for kind in [MACHINE_CONFIG_KIND, CLUSTER_SECRETS_KIND] {
        let mut sections = Vec::new();
        collect_sections("", kind, &mut sections);
        for section in &sections {
            write_section(&mut out, kind, section);
        }
    }
    out
}

/// One table of the reference: a schema definition, and the config paths that use it.
struct ReferenceSection {
    definition: String,
    paths: Vec<String>,
}

/// Collects a schema definition and all definitions below it, each once, in depth-first order.
fn collect_sections(path: &str, definition: &str, sections: &mut Vec<ReferenceSection>) {
    match sections
        .iter_mut()
        .find(|section| section.definition == definition)
    {
        Some(section) => section.paths.push(path.to_owned()),
        None => sections.push(ReferenceSection {
            definition: definition.to_owned(),
            paths: vec![path.to_owned()],
        }),
    }
    for (name, field) in fields(&schema_definitions()[definition]) {
        let below = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let (below, inner) = if let Some(items) = field.get("items") {
            (format!("{below}[]"), items)
        } else if let Some(values @ Value::Object(_)) = field.get("additionalProperties") {
            (format!("{below}.<key>"), values)
        } else {
            (below, field)
        };
        if resolve_ref(inner).get("properties").is_some()
            && let Some(definition) = inner.get("$ref").and_then(Value::as_str)
        {
            collect_sections(
                &below,
                definition.rsplit('/').next().unwrap_or_default(),
                sections,
            );
        }
    }
}

fn fields(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
}

const INTRODUCTION: &str = "\
# Config reference

<!-- Generated from the types in agent/config/src/document.rs, and checked by a test.
     To regenerate: UPDATE=1 cargo nextest run -p machine-config -->

A machine's config is a YAML stream with one `MachineConfig` document. The first config also has one
`ClusterSecrets` document, separated by `---`. These rules apply to every field:

- A config is at most 1 MiB of UTF-8, nested at most 64 levels deep. Anchors, aliases, tags, merge keys
  and directives are not supported.
- Unknown and duplicate keys are errors. Omit a field that you do not need; do not set it to `null`.
- A string is read exactly as written, even if it looks like a number: `1.20` stays `1.20`. Booleans
  are `true` and `false`; `True`, as templates write it, is accepted too. Numbers are decimal.
- A section that has an `enabled` field can be written as `true` or `false`. A map of strings can be
  written as a list of `name=value`.
- All problems are reported together, as `line:column field: problem (hint)`.
- Lists and maps have at most 1000 entries.

`machinectl gen schema` prints the JSON Schema of both kinds, for editors.

";

fn write_section(out: &mut String, kind: &str, section: &ReferenceSection) {
    let schema = &schema_definitions()[&section.definition];
    let heading = match section.paths.as_slice() {
        [root] if root.is_empty() => format!("## {kind}"),
        [place] => format!("### {place}"),
        _ => format!("### {}", section.definition),
    };
    let _ = write!(out, "{heading}\n\n{}\n\n", description(schema));
    if section.paths.len() > 1 {
        let paths: Vec<String> = section
            .paths
            .iter()
            .map(|place| format!("`{place}`"))
            .collect();
        let _ = write!(out, "Used at {}.\n\n", paths.join(", "));
    }
    out.push_str("| field | type | default | meaning |\n|---|---|---|---|\n");
    let required = schema.get("required").and_then(Value::as_array);
    for (name, field) in fields(schema) {
        let needed = required.is_some_and(|names| names.iter().any(|needed| needed == name));
        let default = if needed {
            "required".to_owned()
        } else {
            default_text(field)
        };
        let about = description(field).replace('|', "\\|");
        let _ = writeln!(
            out,
            "| `{name}` | {} | {default} | {about} |",
            type_of(field)
        );
    }
    out.push('\n');
}

fn type_of(field: &Value) -> String {
    if let Some(only) = field.get("const").and_then(Value::as_str) {
        return format!("`{only}`");
    }
    let inner = resolve_ref(field);
    if let Some(words) = enum_values_with_descriptions(inner) {
        let words: Vec<String> = words.iter().map(|(word, _)| format!("`{word}`")).collect();
        return words.join(", ");
    }
    match inner.get("type").and_then(Value::as_str) {
        Some("array") => format!("list of {}", type_of(&inner["items"])),
        Some("object") => match inner.get("additionalProperties") {
            Some(values @ Value::Object(_)) => format!("map to {}", type_of(values)),
            Some(Value::Bool(false)) => "fields".to_owned(),
            _ => "any fields".to_owned(),
        },
        Some("integer") => "number".to_owned(),
        Some("boolean") => "`true`, `false`".to_owned(),
        _ if field.get("writeOnly").is_some() => "text, secret".to_owned(),
        _ => "text".to_owned(),
    }
}

fn default_text(field: &Value) -> String {
    match field.get("default") {
        Some(Value::String(text)) if !text.is_empty() => format!("`{text}`"),
        Some(value @ (Value::Bool(_) | Value::Number(_))) => format!("`{value}`"),
        _ => "–".to_owned(),
    }
}

/// Returns a field's description on one line, followed by the descriptions of its enum values.
fn description(field: &Value) -> String {
    let inner = resolve_ref(field);
    let own = field
        .get("description")
        .or_else(|| inner.get("description"));
    let own = own.and_then(Value::as_str).unwrap_or_default();
    let mut text = own.split_whitespace().collect::<Vec<_>>().join(" ");
    for (word, about) in enum_values_with_descriptions(inner).unwrap_or_default() {
        if !about.is_empty() {
            let about = about.split_whitespace().collect::<Vec<_>>().join(" ");
            let _ = write!(text, " `{word}`: {}", lower_first(&about));
        }
    }
    text
}

/// Lower-cases the first letter, unless the text starts with an acronym such as LACP.
fn lower_first(text: &str) -> String {
    if text.chars().take(2).all(char::is_uppercase) {
        return text.to_owned();
    }
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}
