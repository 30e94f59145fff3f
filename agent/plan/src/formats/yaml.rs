//! Parses YAML into JSON values in the same way as `kubectl apply`, which is what manifests are
//! written for. `no` and `0644` have their YAML 1.1 meaning, and anchors, aliases and merge keys
//! are supported.

mod scalar;

use std::collections::BTreeMap;

use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// The maximum nesting depth of a YAML document. Real manifests stay below 20.
const MAX_DEPTH: usize = 64;

/// The maximum number of values in a YAML stream, counting each expansion of an alias. Without a
/// limit, a few lines of nested aliases could exhaust memory.
const MAX_VALUES: usize = 250_000;

/// The error for text that cannot be parsed as YAML. It has no details, because the text may
/// contain secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidYaml;

/// Parses every document of a YAML stream. An empty document becomes null.
///
/// # Errors
///
/// Fails if the text is not YAML, has a duplicate or non-scalar key, has a number that JSON cannot
/// represent, or exceeds the size limits.
pub fn parse_documents(text: &str) -> Result<Vec<Value>, InvalidYaml> {
    let options = granit_parser::options! { emit_comments: false };
    let mut reader = Reader::default();
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, _) = event.map_err(|_| InvalidYaml)?;
        reader.handle_event(event)?;
    }
    Ok(reader.documents)
}

/// Parses a YAML stream that has at most one document. An empty stream becomes null.
///
/// # Errors
///
/// Fails in the same cases as [`parse_documents`], and if there are several documents.
pub fn parse_single_document(text: &str) -> Result<Value, InvalidYaml> {
    let mut all = parse_documents(text)?;
    let one = all.pop().unwrap_or_default();
    if all.is_empty() {
        Ok(one)
    } else {
        Err(InvalidYaml)
    }
}

/// A list or mapping whose end the parser has not reached yet.
enum OpenCollection {
    List {
        items: Vec<Value>,
        anchor: usize,
    },
    Map {
        entries: Map<String, Value>,
        key: Option<Key>,
        /// The values of the mapping's merge keys (`<<`), in order.
        merged: Vec<Value>,
        anchor: usize,
    },
}

enum Key {
    Text(String),
    Merge,
}

#[derive(Default)]
struct Reader {
    stack: Vec<OpenCollection>,
    documents: Vec<Value>,
    anchors: BTreeMap<usize, Value>,
    values: usize,
}

impl Reader {
    fn handle_event(&mut self, event: Event<'_>) -> Result<(), InvalidYaml> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain;
                if self.expects_key() {
                    return self.read_key(&text, plain, anchor);
                }
                let value = scalar::parse_scalar(&text, plain, tag.as_deref())?;
                self.add_value(value, anchor)
            }
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).cloned().ok_or(InvalidYaml)?;
                if self.expects_key() {
                    let word = value.as_str().ok_or(InvalidYaml)?;
                    return self.set_key(Key::Text(word.to_owned()));
                }
                self.count_values(value_count(&value))?;
                self.add_value(value, 0)
            }
            Event::SequenceStart(_, anchor, _) => self.open(OpenCollection::List {
                items: Vec::new(),
                anchor,
            }),
            Event::MappingStart(_, anchor, _) => self.open(OpenCollection::Map {
                entries: Map::new(),
                key: None,
                merged: Vec::new(),
                anchor,
            }),
            Event::SequenceEnd | Event::MappingEnd => match self.stack.pop() {
                Some(OpenCollection::List { items, anchor }) => {
                    self.add_value(Value::Array(items), anchor)
                }
                Some(OpenCollection::Map {
                    mut entries,
                    merged,
                    anchor,
                    ..
                }) => {
                    for value in merged {
                        merge(&mut entries, value)?;
                    }
                    self.add_value(Value::Object(entries), anchor)
                }
                None => Err(InvalidYaml),
            },
            Event::UnresolvedAlias(_) => Err(InvalidYaml),
            _ => Ok(()),
        }
    }

    fn expects_key(&self) -> bool {
        matches!(
            self.stack.last(),
            Some(OpenCollection::Map { key: None, .. })
        )
    }

    fn read_key(&mut self, text: &str, plain: bool, anchor: usize) -> Result<(), InvalidYaml> {
        if anchor != 0 {
            self.anchors.insert(anchor, Value::from(text));
        }
        match text {
            "<<" if plain => self.set_key(Key::Merge),
            "" | "~" if plain => Err(InvalidYaml),
            word => self.set_key(Key::Text(word.to_owned())),
        }
    }

    fn set_key(&mut self, new: Key) -> Result<(), InvalidYaml> {
        self.count_values(1)?;
        if let Some(OpenCollection::Map { entries, key, .. }) = self.stack.last_mut() {
            if matches!(&new, Key::Text(word) if entries.contains_key(word)) {
                return Err(InvalidYaml);
            }
            *key = Some(new);
        }
        Ok(())
    }

    fn open(&mut self, frame: OpenCollection) -> Result<(), InvalidYaml> {
        self.count_values(1)?;
        if self.stack.len() >= MAX_DEPTH || self.expects_key() {
            return Err(InvalidYaml);
        }
        self.stack.push(frame);
        Ok(())
    }

    fn add_value(&mut self, value: Value, anchor: usize) -> Result<(), InvalidYaml> {
        self.count_values(1)?;
        if anchor != 0 {
            self.count_values(value_count(&value))?;
            self.anchors.insert(anchor, value.clone());
        }
        match self.stack.last_mut() {
            None => self.documents.push(value),
            Some(OpenCollection::List { items, .. }) => items.push(value),
            Some(OpenCollection::Map {
                entries,
                key,
                merged,
                ..
            }) => match key.take().ok_or(InvalidYaml)? {
                Key::Text(word) => drop(entries.insert(word, value)),
                Key::Merge => merged.push(value),
            },
        }
        Ok(())
    }

    fn count_values(&mut self, more: usize) -> Result<(), InvalidYaml> {
        self.values += more;
        if self.values > MAX_VALUES {
            Err(InvalidYaml)
        } else {
            Ok(())
        }
    }
}

/// Applies a YAML merge key. Existing entries win: first the mapping's own keys, then those of
/// earlier merged mappings.
fn merge(into: &mut Map<String, Value>, value: Value) -> Result<(), InvalidYaml> {
    match value {
        Value::Object(from) => {
            for (key, value) in from {
                into.entry(key).or_insert(value);
            }
            Ok(())
        }
        Value::Array(several) if several.iter().all(Value::is_object) => {
            several.into_iter().try_for_each(|one| merge(into, one))
        }
        Value::Null => Ok(()),
        _ => Err(InvalidYaml),
    }
}

fn value_count(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(value_count).sum::<usize>(),
        Value::Object(entries) => {
            1 + entries
                .values()
                .map(|value| 1 + value_count(value))
                .sum::<usize>()
        }
        _ => 1,
    }
}

#[cfg(test)]
mod tests;
