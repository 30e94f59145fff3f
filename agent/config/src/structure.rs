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

use placeholder::placeholder;
use serde_json::{Map, Value, json};

use crate::foreign_names;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::scalar::plain;
use crate::schema::{PAIR_IS, definitions, resolve, words};
use crate::suggest::{nearest, place_of};
use crate::typography;
use crate::yaml::{Body, Key, Node, Place};

/// The maximum number of entries in a list or mapping of a config.
const MOST_ENTRIES: usize = 1000;

/// The result of checking a document against its schema.
pub(crate) struct Structure {
    /// The document as JSON. Invalid values are replaced by placeholders, so it always
    /// deserializes.
    pub(crate) value: Value,
    /// The byte ranges of all secret values in the input.
    pub(crate) secrets: Vec<Range<usize>>,
}

/// Checks a document against the schema of `kind`, and adds any problems to `report`.
pub(crate) fn walk(node: &Node, kind: &str, report: &mut Report<'_>) -> Structure {
    let holds_secrets = kind == crate::document::CLUSTER_SECRETS;
    let mut walk = Walk {
        kind,
        report,
        holds_secrets,
        secrets: Vec::new(),
    };
    let schema = &definitions()[kind];
    let value = walk.value(node, schema, &Path::root());
    let value = value.unwrap_or_else(|| placeholder(schema));
    Structure {
        value,
        secrets: walk.secrets,
    }
}

struct Walk<'w, 'a> {
    kind: &'w str,
    report: &'w mut Report<'a>,
    holds_secrets: bool,
    secrets: Vec<Range<usize>>,
}

impl Walk<'_, '_> {
    fn value(&mut self, node: &Node, schema: &Value, path: &Path) -> Option<Value> {
        if schema.get("writeOnly").is_some() {
            self.secrets.push(node.bytes.clone());
        }
        let schema = resolve(schema);
        if matches!(node.body, Body::Refused) {
            // The YAML parser already reported this value. Only exclude it from the validation
            // rules.
            self.report.silence(path);
            return None;
        }
        match schema.get("type").and_then(Value::as_str) {
            Some("object") => self.object(node, schema, path),
            Some("array") => self.array(node, schema, path),
            Some("boolean") => self.boolean(node, path),
            Some("integer") => self.integer(node, schema, path),
            Some("string") => self.text(node, path).map(Value::String),
            _ => match words(schema) {
                Some(words) => self.word(node, &words, path),
                None => self.free(node, path),
            },
        }
        .or_else(|| {
            self.report.silence(path);
            None
        })
    }

    fn wrong(&mut self, node: &Node, path: &Path, wanted: &str, hint: &str) {
        if let Some(fault) = node.text().and_then(typography::fault) {
            return self.report.broken(node.place, path, fault);
        }
        let message = format!("must be {wanted}, but is {}", node.describe());
        let hint = if node.is_nothing() {
            "set a value or remove the key"
        } else {
            hint
        };
        self.report
            .broken(node.place, path, Fault::new(message).hint(hint));
    }

    fn object(&mut self, node: &Node, schema: &Value, path: &Path) -> Option<Value> {
        let short;
        let entries = match &node.body {
            Body::Map(entries) => entries,
            _ => match short::entries(node, schema) {
                Some(entries) => {
                    short = entries;
                    &short
                }
                None => {
                    self.wrong(node, path, "a mapping", &short::hint(schema));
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
        let mut meant = Vec::new();
        if matches!(others, Some(Value::Object(_))) && !self.few(entries.len(), path) {
            return None;
        }
        for (name, place, child) in self.distinct(entries, path) {
            if let Some(schema) = known.get(name) {
                if let Some(value) = self.value(child, schema, &path.key(name)) {
                    object.insert(name.to_owned(), value);
                }
            } else if others == Some(&Value::Bool(false)) {
                meant.extend(self.unknown(name, place, known, path));
            } else {
                let path = path.key(name);
                let value = match others {
                    Some(schema @ Value::Object(_)) => {
                        let value = self.value(child, schema, &path);
                        Some(value.unwrap_or_else(|| placeholder(schema)))
                    }
                    _ => self.free(child, &path),
                };
                object.insert(name.to_owned(), value.unwrap_or(Value::Null));
            }
        }
        for name in required(schema) {
            if object.contains_key(name) {
                continue;
            }
            let child = path.key(name);
            let schema = &known[name];
            let reported = !self.report.sound(&child) || meant.iter().any(|word| word == name);
            if reported {
                self.report.silence(&child);
            } else {
                let about = about(schema);
                let place = self.report.place(path);
                self.report
                    .broken(place, &child, Fault::new("required field is missing").hint(about));
            }
            object.insert(name.to_owned(), placeholder(schema));
        }
        Some(Value::Object(object))
    }

    /// Reports duplicate keys, and returns the entries with only the first occurrence of each key.
    fn distinct<'n>(
        &mut self,
        entries: &'n [(Key, Node)],
        path: &Path,
    ) -> Vec<(&'n str, Place, &'n Node)> {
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
                    let fault = Fault::new(format!("duplicate key; the first one is on line {line}"))
                        .hint("remove one of the duplicate keys");
                    let path = self.shown(name, path);
                    self.report.push(key.place, &path, fault);
                }
            }
        }
        distinct
    }

    /// Reports an unknown key. Returns the known key that was probably intended, if any.
    fn unknown(
        &mut self,
        key: &str,
        place: Place,
        known: &Map<String, Value>,
        path: &Path,
    ) -> Option<String> {
        if self.report.is_full() {
            self.report
                .push(place, path, Fault::new("unknown field"));
            return None;
        }
        let names = || known.keys().map(String::as_str);
        // Most other tools call this field `dns`.
        let near = match key {
            "dns" if known.contains_key("nameservers") => Some("nameservers"),
            _ => nearest(key, names()),
        };
        let near = near.map(str::to_owned);
        let hint = if key == "<<" {
            "YAML merge keys (<<) are not supported; write the values out".to_owned()
        } else if let Some(instead) = foreign_names::instead(key, &path.to_string()) {
            instead.to_owned()
        } else if let Some(near) = &near {
            format!("did you mean {near}?")
        } else if let Some(place) = place_of(self.kind, key) {
            format!("this field belongs under {place}")
        } else {
            format!("valid fields: {}", names().collect::<Vec<_>>().join(", "))
        };
        let path = self.shown(key, path);
        let fault = typography::fault(key);
        let fault = fault.unwrap_or_else(|| Fault::new("unknown field").hint(hint));
        self.report.push(place, &path, fault);
        near
    }

    /// Returns the path to print for an unknown or duplicate key. In a secrets document, wrong
    /// indentation can turn a secret into a key, so anything but a short alphabetic word is printed
    /// as `?`.
    fn shown(&self, key: &str, path: &Path) -> Path {
        let word = key.len() <= 24 && key.bytes().all(|byte| byte.is_ascii_alphabetic());
        path.key(if self.holds_secrets && !word {
            "?"
        } else {
            key
        })
    }

    /// Reports a collection with more than `MAX_ENTRIES` entries and returns `false`. The limit
    /// keeps rules cheap that compare every pair of entries.
    fn few(&mut self, entries: usize, path: &Path) -> bool {
        if entries > MOST_ENTRIES {
            let fault = Fault::new(format!("too many entries: {entries}"));
            let hint = format!("at most {MOST_ENTRIES} entries are allowed");
            let place = self.report.place(path);
            self.report.broken(place, path, fault.hint(hint));
        }
        entries <= MOST_ENTRIES
    }

    fn array(&mut self, node: &Node, schema: &Value, path: &Path) -> Option<Value> {
        if let Body::Map(entries) = &node.body
            && let Some([name, value]) = pair(&schema["items"])
        {
            return self.pairs(entries, [name, value], path);
        }
        let Body::List(entries) = &node.body else {
            self.wrong(
                node,
                path,
                "a list",
                "write each list entry on its own line, starting with \"- \"",
            );
            return None;
        };
        if !self.few(entries.len(), path) {
            return None;
        }
        let items = &schema["items"];
        let entries = entries.iter().enumerate().map(|(index, entry)| {
            // Keep a placeholder for an invalid entry, so that later entries keep their indexes in
            // error paths.
            let value = self.value(entry, items, &path.index(index));
            value.unwrap_or_else(|| placeholder(items))
        });
        Some(Value::Array(entries.collect()))
    }

    /// Converts a `name: value` mapping into the list of name and value objects that the schema
    /// expects.
    fn pairs(&mut self, entries: &[(Key, Node)], fields: [&str; 2], path: &Path) -> Option<Value> {
        if !self.few(entries.len(), path) {
            return None;
        }
        let mut list = Vec::new();
        for (index, (name, _, child)) in self.distinct(entries, path).into_iter().enumerate() {
            let value = self.text(child, &path.index(index).key(fields[1]));
            let value = value.unwrap_or_else(|| {
                self.report.silence(&path.index(index));
                String::new()
            });
            list.push(json!({ fields[0]: name, fields[1]: value }));
        }
        Some(Value::Array(list))
    }

    /// Returns a string exactly as written, even if it looks like a number: `1.20` stays "1.20".
    fn text(&mut self, node: &Node, path: &Path) -> Option<String> {
        match node.text() {
            Some(text) if !node.is_nothing() => {
                if let Some(fault) = typography::fault(text) {
                    self.report.later(path, fault);
                }
                Some(text.to_owned())
            }
            _ => {
                let hint = "write a single value; start a multi-line string with |";
                self.wrong(node, path, "text", hint);
                None
            }
        }
    }

    /// Converts a value that has no schema. Scalar types follow the YAML 1.2 core schema.
    fn free(&mut self, node: &Node, path: &Path) -> Option<Value> {
        match &node.body {
            Body::Refused => None,
            Body::Scalar { text, .. } if typography::fault(text).is_some() => {
                if let Some(fault) = typography::fault(text) {
                    self.report.later(path, fault);
                }
                Some(Value::String(text.clone()))
            }
            Body::Scalar { text, plain: false } => Some(Value::String(text.clone())),
            Body::Scalar { text, plain: true } => {
                let value = plain(text);
                if value.is_none() {
                    let fault = Fault::new("this number cannot be represented in JSON").hint("put the value in quotes");
                    self.report.broken(node.place, path, fault);
                }
                value
            }
            Body::List(entries) => {
                let each = entries.iter().enumerate();
                Some(Value::Array(
                    each.map(|(index, entry)| {
                        self.free(entry, &path.index(index)).unwrap_or(Value::Null)
                    })
                    .collect(),
                ))
            }
            Body::Map(entries) => {
                let mut object = Map::new();
                for (name, _, child) in self.distinct(entries, path) {
                    let value = self.free(child, &path.key(name));
                    object.insert(name.to_owned(), value.unwrap_or(Value::Null));
                }
                Some(Value::Object(object))
            }
        }
    }
}

fn pair(items: &Value) -> Option<[&str; 2]> {
    let fields = resolve(items).get(PAIR_IS)?.as_array()?;
    Some([fields.first()?.as_str()?, fields.get(1)?.as_str()?])
}

fn required(schema: &Value) -> impl Iterator<Item = &str> {
    let names = schema.get("required").and_then(Value::as_array);
    names.into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the first sentence of a field's schema description, for use as a hint.
fn about(schema: &Value) -> String {
    let described = schema
        .get("description")
        .or_else(|| resolve(schema).get("description"));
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
