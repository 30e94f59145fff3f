//! The YAML tree, in which every key and value has its source position.

use std::ops::Range;

use serde_json::Value;

use crate::path::{DocumentPath, DocumentPathSegment};
use crate::scalar;

/// A line and column in the source text, both counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourcePosition {
    pub line: usize,
    pub column: usize,
}

/// A key of a YAML mapping, with its source position.
#[derive(Debug, Clone)]
pub struct YamlKey {
    /// The key's text. `None` if the key is not a plain scalar, which the parser has already
    /// reported.
    pub text: Option<String>,
    /// The position at which the key starts.
    pub place: SourcePosition,
    /// Whether the key was written without quotes.
    pub plain: bool,
    /// Whether a `<<` later in the mapping has the same key. Helm would use the merged value.
    pub overrides_later_merge: bool,
}

impl YamlKey {
    pub fn new(text: Option<String>, place: SourcePosition) -> Self {
        Self {
            text,
            place,
            plain: false,
            overrides_later_merge: false,
        }
    }
}

/// A parsed YAML value, with its source position.
#[derive(Debug, Clone)]
pub struct YamlNode {
    /// The position at which the value starts.
    pub place: SourcePosition,
    /// The byte range of a scalar in the source text, including quotes and the block indicator.
    pub bytes: Range<usize>,
    pub body: YamlValue,
}

/// The content of a YAML node: a scalar, a list or a mapping.
#[derive(Debug, Clone)]
pub enum YamlValue {
    /// A string, number or boolean.
    Scalar {
        /// The scalar's text, with quotes removed and escapes decoded.
        text: String,
        /// Whether the scalar is unquoted, and may therefore be a number, a boolean or null.
        plain: bool,
    },
    /// A YAML sequence.
    List(Vec<YamlNode>),
    /// A YAML mapping, with its entries in source order.
    Map(Vec<(YamlKey, YamlNode)>),
    /// An unsupported YAML construct, such as a tag or alias, that the parser has already reported.
    Unsupported,
}

impl YamlNode {
    /// Whether the value is YAML null: empty, `~` or `null`.
    pub fn is_null(&self) -> bool {
        match &self.body {
            YamlValue::Scalar { text, plain: true } => {
                matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL")
            }
            _ => false,
        }
    }

    /// Returns the value's type for error messages, such as "a list".
    pub fn describe_type(&self) -> &'static str {
        match &self.body {
            _ if self.is_null() => "nothing",
            YamlValue::Scalar { text, plain: true }
                if matches!(scalar::parse_yaml12_scalar(text), Some(Value::Bool(_))) =>
            {
                "true or false"
            }
            YamlValue::Scalar { text, plain: true }
                if matches!(scalar::parse_yaml12_scalar(text), Some(Value::Number(_))) =>
            {
                "a number"
            }
            YamlValue::Scalar { .. } => "text",
            YamlValue::List(_) => "a list",
            YamlValue::Map(_) => "a mapping",
            YamlValue::Unsupported => "an unsupported YAML value",
        }
    }

    /// Returns the value for `key`, or `None` if this is not a mapping or the key is missing.
    pub fn get(&self, key: &str) -> Option<&YamlNode> {
        match &self.body {
            YamlValue::Map(entries) => entries
                .iter()
                .find(|(found, _)| found.text.as_deref() == Some(key))
                .map(|(_, node)| node),
            _ => None,
        }
    }

    /// Returns the nested value at `path`, which is relative to this node.
    pub fn get_path(&self, path: &DocumentPath) -> Option<&YamlNode> {
        path.segments()
            .iter()
            .try_fold(self, |node, step| match (&node.body, step) {
                (_, DocumentPathSegment::Key(key)) => node.get(key),
                (YamlValue::List(entries), DocumentPathSegment::Index(index)) => {
                    entries.get(*index)
                }
                _ => None,
            })
    }

    /// Returns the list's entries, or an empty slice if this is not a list.
    pub fn list_entries(&self) -> &[YamlNode] {
        match &self.body {
            YamlValue::List(entries) => entries,
            _ => &[],
        }
    }

    /// Adds `lines` to the line number of this node and of all nested keys and values.
    pub fn shift_lines(&mut self, lines: usize) {
        self.place.line += lines;
        match &mut self.body {
            YamlValue::Map(entries) => {
                for (key, child) in entries {
                    key.place.line += lines;
                    child.shift_lines(lines);
                }
            }
            YamlValue::List(entries) => entries
                .iter_mut()
                .for_each(|child| child.shift_lines(lines)),
            _ => {}
        }
    }

    /// Calls `visit` for each nested key and scalar, with its path below `path`.
    pub fn visit_texts(
        &self,
        path: &DocumentPath,
        visit: &mut dyn FnMut(&DocumentPath, SourcePosition, &str),
    ) {
        match &self.body {
            YamlValue::Scalar { text, .. } => visit(path, self.place, text),
            YamlValue::List(entries) => {
                for (index, entry) in entries.iter().enumerate() {
                    entry.visit_texts(&path.index(index), visit);
                }
            }
            YamlValue::Map(entries) => {
                for (key, value) in entries {
                    let name = key.text.as_deref().unwrap_or_default();
                    visit(path, key.place, name);
                    // Every nested path copies the key, and messages truncate long keys anyway.
                    let name: String = name.chars().take(64).collect();
                    value.visit_texts(&path.key(&name), visit);
                }
            }
            YamlValue::Unsupported => {}
        }
    }

    /// Converts the value as Helm reads YAML: scalars have their YAML 1.1 meaning, and the last of
    /// two equal keys wins.
    pub fn to_helm_json(&self) -> Value {
        match &self.body {
            _ if self.is_null() => Value::Null,
            YamlValue::Scalar { text, plain: true } => scalar::parse_helm_scalar(text),
            YamlValue::Scalar { text, .. } => text.as_str().into(),
            YamlValue::List(entries) => entries.iter().map(Self::to_helm_json).collect(),
            YamlValue::Map(entries) => Value::Object(
                entries
                    .iter()
                    .map(|(key, value)| {
                        (key.text.clone().unwrap_or_default(), value.to_helm_json())
                    })
                    .collect(),
            ),
            YamlValue::Unsupported => Value::Null,
        }
    }

    /// Returns the scalar's text, or `None` if this is not a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.body {
            YamlValue::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }
}
