//! Parses YAML into JSON values in the same way as `kubectl apply`, which is what manifests are
//! written for. `no` and `0644` have their YAML 1.1 meaning, and anchors, aliases and merge keys
//! are supported.

mod scalar;

use std::collections::BTreeMap;

use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// The maximum nesting depth of a YAML document. Real manifests stay below 20.
const DEEPEST: usize = 64;

/// The maximum number of values in a YAML stream, counting each expansion of an alias. Without a
/// limit, a few lines of nested aliases could exhaust memory.
const MOST_VALUES: usize = 250_000;

/// The error for text that cannot be parsed as YAML. It has no details, because the text may
/// contain secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotYaml;

/// Parses every document of a YAML stream. An empty document becomes null.
///
/// # Errors
///
/// Fails if the text is not YAML, has a duplicate or non-scalar key, has a number that JSON cannot
/// represent, or exceeds the size limits.
pub fn read(text: &str) -> Result<Vec<Value>, NotYaml> {
    let options = granit_parser::options! { emit_comments: false };
    let mut reader = Reader::default();
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, _) = event.map_err(|_| NotYaml)?;
        reader.take(event)?;
    }
    Ok(reader.documents)
}

/// Parses a YAML stream that has at most one document. An empty stream becomes null.
///
/// # Errors
///
/// Fails in the same cases as [`parse_documents`], and if there are several documents.
pub fn read_one(text: &str) -> Result<Value, NotYaml> {
    let mut all = read(text)?;
    let one = all.pop().unwrap_or_default();
    if all.is_empty() {
        Ok(one)
    } else {
        Err(NotYaml)
    }
}

/// A list or mapping whose end the parser has not reached yet.
enum Frame {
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
    Word(String),
    Merge,
}

#[derive(Default)]
struct Reader {
    stack: Vec<Frame>,
    documents: Vec<Value>,
    anchors: BTreeMap<usize, Value>,
    values: usize,
}

impl Reader {
    fn take(&mut self, event: Event<'_>) -> Result<(), NotYaml> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain;
                if self.at_key() {
                    return self.key(&text, plain, anchor);
                }
                let value = scalar::value(&text, plain, tag.as_deref())?;
                self.put(value, anchor)
            }
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).cloned().ok_or(NotYaml)?;
                if self.at_key() {
                    let word = value.as_str().ok_or(NotYaml)?;
                    return self.set_key(Key::Word(word.to_owned()));
                }
                self.count(size(&value))?;
                self.put(value, 0)
            }
            Event::SequenceStart(_, anchor, _) => self.open(Frame::List {
                items: Vec::new(),
                anchor,
            }),
            Event::MappingStart(_, anchor, _) => self.open(Frame::Map {
                entries: Map::new(),
                key: None,
                merged: Vec::new(),
                anchor,
            }),
            Event::SequenceEnd | Event::MappingEnd => match self.stack.pop() {
                Some(Frame::List { items, anchor }) => self.put(Value::Array(items), anchor),
                Some(Frame::Map {
                    mut entries,
                    merged,
                    anchor,
                    ..
                }) => {
                    for value in merged {
                        merge(&mut entries, value)?;
                    }
                    self.put(Value::Object(entries), anchor)
                }
                None => Err(NotYaml),
            },
            Event::UnresolvedAlias(_) => Err(NotYaml),
            _ => Ok(()),
        }
    }

    fn at_key(&self) -> bool {
        matches!(self.stack.last(), Some(Frame::Map { key: None, .. }))
    }

    fn key(&mut self, text: &str, plain: bool, anchor: usize) -> Result<(), NotYaml> {
        if anchor != 0 {
            self.anchors.insert(anchor, Value::from(text));
        }
        match text {
            "<<" if plain => self.set_key(Key::Merge),
            "" | "~" if plain => Err(NotYaml),
            word => self.set_key(Key::Word(word.to_owned())),
        }
    }

    fn set_key(&mut self, new: Key) -> Result<(), NotYaml> {
        self.count(1)?;
        if let Some(Frame::Map { entries, key, .. }) = self.stack.last_mut() {
            if matches!(&new, Key::Word(word) if entries.contains_key(word)) {
                return Err(NotYaml);
            }
            *key = Some(new);
        }
        Ok(())
    }

    fn open(&mut self, frame: Frame) -> Result<(), NotYaml> {
        self.count(1)?;
        if self.stack.len() >= DEEPEST || self.at_key() {
            return Err(NotYaml);
        }
        self.stack.push(frame);
        Ok(())
    }

    fn put(&mut self, value: Value, anchor: usize) -> Result<(), NotYaml> {
        self.count(1)?;
        if anchor != 0 {
            self.count(size(&value))?;
            self.anchors.insert(anchor, value.clone());
        }
        match self.stack.last_mut() {
            None => self.documents.push(value),
            Some(Frame::List { items, .. }) => items.push(value),
            Some(Frame::Map {
                entries,
                key,
                merged,
                ..
            }) => match key.take().ok_or(NotYaml)? {
                Key::Word(word) => drop(entries.insert(word, value)),
                Key::Merge => merged.push(value),
            },
        }
        Ok(())
    }

    fn count(&mut self, more: usize) -> Result<(), NotYaml> {
        self.values += more;
        if self.values > MOST_VALUES {
            Err(NotYaml)
        } else {
            Ok(())
        }
    }
}

/// Applies a YAML merge key. Existing entries win: first the mapping's own keys, then those of
/// earlier merged mappings.
fn merge(into: &mut Map<String, Value>, value: Value) -> Result<(), NotYaml> {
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
        _ => Err(NotYaml),
    }
}

fn size(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(size).sum::<usize>(),
        Value::Object(entries) => 1 + entries.values().map(|value| 1 + size(value)).sum::<usize>(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests;
