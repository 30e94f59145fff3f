//! Implements the subset of kubectl's JSONPath that gates use to select a field: keys, list indexes
//! and `[?(@.key==value)]`.

use std::fmt;

use serde_json::Value;

use super::error::GateSyntaxError;

/// A JSONPath to a field of a Kubernetes object. The caller removes quotes from the text before
/// parsing it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FieldPath {
    text: String,
    segments: Vec<PathSegment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PathSegment {
    Key(String),
    /// A list index. A negative index counts from the end.
    Index(isize),
    All,
    Filter {
        path: FieldPath,
        equals: bool,
        value: String,
    },
}

impl FieldPath {
    pub(super) fn parse(text: &str) -> Result<Self, GateSyntaxError> {
        let bare = text
            .trim_matches(['{', '}'])
            .trim()
            .trim_start_matches('$')
            .trim_start_matches('.');
        let text = format!(".{bare}");
        let segments = parse_segments(&text)
            .ok_or_else(|| GateSyntaxError::InvalidFieldPath { text: text.clone() })?;
        Ok(Self { text, segments })
    }

    /// Whether the path uses indexes, filters or escapes, which older agents cannot parse.
    pub(super) fn uses_extended_syntax(&self) -> bool {
        self.text.contains(['[', '\\'])
    }

    /// Returns all values that the path selects.
    pub(super) fn select_values<'a>(&self, object: &'a Value) -> Vec<&'a Value> {
        let mut values = vec![object];
        for segment in &self.segments {
            values = values
                .into_iter()
                .flat_map(|value| segment.select(value))
                .collect();
        }
        values.retain(|value| !value.is_null());
        values
    }
}

impl PathSegment {
    fn select<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        match self {
            Self::Key(key) => value.get(key).into_iter().collect(),
            Self::Index(index) => {
                let index = usize::try_from(*index)
                    .ok()
                    .or(items.len().checked_add_signed(*index));
                index
                    .and_then(|index| items.get(index))
                    .into_iter()
                    .collect()
            }
            Self::All => items.iter().collect(),
            Self::Filter {
                path,
                equals,
                value,
            } => {
                let matches = |item: &&Value| {
                    let found = path.select_values(item).into_iter().find_map(scalar_text);
                    found.is_some_and(|found| (found == *value) == *equals)
                };
                items.iter().filter(matches).collect()
            }
        }
    }
}

/// Returns a string, number or boolean as text.
pub(super) fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn parse_segments(mut rest: &str) -> Option<Vec<PathSegment>> {
    let mut segments = Vec::new();
    while !rest.is_empty() {
        if let Some(bracket) = rest.strip_prefix('[') {
            let (inside, after) = bracket.split_once(']')?;
            segments.push(parse_subscript(inside)?);
            rest = after;
        } else {
            let (key, after) = parse_key(rest.strip_prefix('.')?)?;
            segments.push(PathSegment::Key(key));
            rest = after;
        }
    }
    Some(segments)
}

/// Reads a key, in which `\.` stands for a dot, and returns it with the rest of the text.
fn parse_key(text: &str) -> Option<(String, &str)> {
    let (mut key, mut rest) = (String::new(), text);
    loop {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_/".contains(c);
        let (part, after) = rest.split_at(rest.find(|c| !plain(c)).unwrap_or(rest.len()));
        key.push_str(part);
        match after.strip_prefix("\\.") {
            Some(after) => (rest, key) = (after, key + "."),
            None => return (!key.is_empty()).then_some((key, after)),
        }
    }
}

fn parse_subscript(inside: &str) -> Option<PathSegment> {
    if let Some(filter) = inside.strip_prefix("?(@") {
        let filter = filter.strip_suffix(')')?;
        let equal = filter.split_once("==").map(|sides| (sides, true));
        let ((path, value), equals) =
            equal.or(filter.split_once("!=").map(|sides| (sides, false)))?;
        let (path, value) = (FieldPath::parse(path).ok()?, value.trim().to_owned());
        return Some(PathSegment::Filter {
            path,
            equals,
            value,
        });
    }
    match (inside, inside.parse()) {
        ("*", _) => Some(PathSegment::All),
        (_, Ok(index)) => Some(PathSegment::Index(index)),
        _ => parse_key(inside)
            .filter(|(_, rest)| rest.is_empty())
            .map(|(key, _)| PathSegment::Key(key)),
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
