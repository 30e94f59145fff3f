//! Paths to values in a YAML document, such as `machine.network.interfaces[0].mtu`.

use std::fmt;

/// One segment of a path in a document.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum DocumentPathSegment {
    /// A field of a mapping.
    Key(String),
    /// A zero-based index into a list.
    Index(usize),
}

/// The path from a document's root to one value.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct DocumentPath(Vec<DocumentPathSegment>);

impl DocumentPath {
    /// Returns the empty path, which refers to the whole document.
    pub fn root() -> Self {
        Self::default()
    }

    /// Returns this path extended by a field name.
    pub fn key(&self, key: &str) -> Self {
        self.with_segment(DocumentPathSegment::Key(key.to_owned()))
    }

    /// Returns this path extended by a list index.
    pub fn index(&self, index: usize) -> Self {
        self.with_segment(DocumentPathSegment::Index(index))
    }

    /// Returns the path's segments, starting at the root.
    pub fn segments(&self) -> &[DocumentPathSegment] {
        &self.0
    }

    /// Returns all ancestors of this path, starting at the root, and then the path itself.
    pub fn ancestors_and_self(&self) -> impl Iterator<Item = DocumentPath> + '_ {
        (0..=self.0.len()).map(|length| Self(self.0[..length].to_vec()))
    }

    fn with_segment(&self, segment: DocumentPathSegment) -> Self {
        let mut segments = Vec::with_capacity(self.0.len() + 1);
        segments.extend_from_slice(&self.0);
        segments.push(segment);
        Self(segments)
    }
}

impl fmt::Display for DocumentPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, segment) in self.0.iter().enumerate() {
            match segment {
                DocumentPathSegment::Index(position) => write!(f, "[{position}]")?,
                DocumentPathSegment::Key(key) if is_plain_key(key) => {
                    if index > 0 {
                        f.write_str(".")?;
                    }
                    f.write_str(key)?;
                }
                DocumentPathSegment::Key(key) => write!(f, "[{}]", quote_and_truncate(key))?,
            }
        }
        Ok(())
    }
}

fn is_plain_key(key: &str) -> bool {
    !key.is_empty()
        && key.len() <= 60
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'?'))
}

/// Quotes user input for a message. Escapes control characters and truncates the text to 60
/// characters.
pub fn quote_and_truncate(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    let mut shown: String = text
        .chars()
        .take(MAX_CHARS)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(MAX_CHARS).is_some() {
        shown.push('…');
    }
    format!("\"{shown}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_field_paths_with_dots_indexes_and_quoted_keys() {
        let path = DocumentPath::root()
            .key("machine")
            .key("sysctls")
            .key("net.core.somaxconn");
        assert_eq!(path.to_string(), "machine.sysctls[\"net.core.somaxconn\"]");
        let path = DocumentPath::root()
            .key("network")
            .key("interfaces")
            .index(2)
            .key("mtu");
        assert_eq!(path.to_string(), "network.interfaces[2].mtu");
    }

    #[test]
    fn quote_truncates_long_values_and_escapes_control_characters() {
        assert_eq!(quote_and_truncate("a\u{1b}[31m\n"), "\"a\\u{1b}[31m\\n\"");
        assert!(quote_and_truncate(&"x".repeat(500)).chars().count() < 70);
    }
}
