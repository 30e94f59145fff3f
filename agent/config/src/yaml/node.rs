//! Values that know where they were written.

use std::ops::Range;

use serde_json::Value;

use crate::path::{Path, Step};
use crate::scalar;

/// A place in the text, both counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Its line.
    pub line: usize,
    /// Its column.
    pub column: usize,
}

/// A key of a mapping.
#[derive(Debug, Clone)]
pub struct Key {
    /// None for a key that is no single word, already reported.
    pub text: Option<String>,
    /// Where it begins.
    pub place: Place,
}

/// A value.
#[derive(Debug, Clone)]
pub struct Node {
    /// Where it begins.
    pub place: Place,
    /// The bytes of the text that a scalar takes up, quotes and block indicator included.
    pub bytes: Range<usize>,
    /// What it is.
    pub body: Body,
}

/// What a value is.
#[derive(Debug, Clone)]
pub enum Body {
    /// A text, a number or a truth value.
    Scalar {
        /// Without quotes and escapes.
        text: String,
        /// Written bare, so that it may be a number, a truth value or null.
        plain: bool,
    },
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, in the order that it was written in.
    Map(Vec<(Key, Node)>),
    /// Something this format has no use for, already reported.
    Refused,
}

impl Node {
    /// Whether nothing was written: an empty value, `~` or `null`.
    pub fn is_nothing(&self) -> bool {
        match &self.body {
            Body::Scalar { text, plain: true } => {
                matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL")
            }
            _ => false,
        }
    }

    /// What this is, in a reader's words.
    pub fn describe(&self) -> &'static str {
        match &self.body {
            _ if self.is_nothing() => "nothing",
            Body::Scalar { text, plain: true }
                if matches!(scalar::plain(text), Some(Value::Bool(_))) =>
            {
                "true or false"
            }
            Body::Scalar { text, plain: true }
                if matches!(scalar::plain(text), Some(Value::Number(_))) =>
            {
                "a number"
            }
            Body::Scalar { .. } => "text",
            Body::List(_) => "a list",
            Body::Map(_) => "a mapping",
            Body::Refused => "something else",
        }
    }

    /// The value of a key, if this is a mapping that has it.
    pub fn get(&self, key: &str) -> Option<&Node> {
        match &self.body {
            Body::Map(entries) => entries
                .iter()
                .find(|(found, _)| found.text.as_deref() == Some(key))
                .map(|(_, node)| node),
            _ => None,
        }
    }

    /// The value at a path below this one.
    pub fn at(&self, path: &Path) -> Option<&Node> {
        path.steps()
            .iter()
            .try_fold(self, |node, step| match (&node.body, step) {
                (_, Step::Key(key)) => node.get(key),
                (Body::List(entries), Step::Index(index)) => entries.get(*index),
                _ => None,
            })
    }

    /// The entries, if this is a list.
    pub fn entries(&self) -> &[Node] {
        match &self.body {
            Body::List(entries) => entries,
            _ => &[],
        }
    }

    /// Moves it and all in it down by so many lines.
    pub fn lower(&mut self, lines: usize) {
        self.place.line += lines;
        match &mut self.body {
            Body::Map(entries) => {
                for (key, child) in entries {
                    key.place.line += lines;
                    child.lower(lines);
                }
            }
            Body::List(entries) => entries.iter_mut().for_each(|child| child.lower(lines)),
            _ => {}
        }
    }

    /// The text, if this is a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.body {
            Body::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }
}
