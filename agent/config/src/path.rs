//! Paths to values in a YAML document, such as `machine.network.interfaces[0].mtu`.

use std::fmt;

/// One segment of a path in a document.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Step {
    /// A field of a mapping.
    Key(String),
    /// A zero-based index into a list.
    Index(usize),
}

/// The path from a document's root to one value.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Path(Vec<Step>);

impl Path {
    /// Returns the empty path, which refers to the whole document.
    pub fn root() -> Self {
        Self::default()
    }

    /// Returns this path extended by a field name.
    pub fn key(&self, key: &str) -> Self {
        self.with(Step::Key(key.to_owned()))
    }

    /// Returns this path extended by a list index.
    pub fn index(&self, index: usize) -> Self {
        self.with(Step::Index(index))
    }

    /// Returns the path's segments, starting at the root.
    pub fn steps(&self) -> &[Step] {
        &self.0
    }

    /// Returns all ancestors of this path, starting at the root, and then the path itself.
    pub fn prefixes(&self) -> impl Iterator<Item = Path> + '_ {
        (0..=self.0.len()).map(|length| Self(self.0[..length].to_vec()))
    }

    fn with(&self, step: Step) -> Self {
        let mut steps = Vec::with_capacity(self.0.len() + 1);
        steps.extend_from_slice(&self.0);
        steps.push(step);
        Self(steps)
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            match step {
                Step::Index(position) => write!(f, "[{position}]")?,
                Step::Key(key) if is_word(key) => {
                    if index > 0 {
                        f.write_str(".")?;
                    }
                    f.write_str(key)?;
                }
                Step::Key(key) => write!(f, "[{}]", quote(key))?,
            }
        }
        Ok(())
    }
}

fn is_word(key: &str) -> bool {
    !key.is_empty()
        && key.len() <= 60
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'?'))
}

/// Quotes user input for a message. Escapes control characters and truncates the text to 60
/// characters.
pub fn quote(text: &str) -> String {
    const LONGEST: usize = 60;
    let mut shown: String = text
        .chars()
        .take(LONGEST)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(LONGEST).is_some() {
        shown.push('…');
    }
    format!("\"{shown}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_like_a_field() {
        let path = Path::root()
            .key("machine")
            .key("sysctls")
            .key("net.core.somaxconn");
        assert_eq!(path.to_string(), "machine.sysctls[\"net.core.somaxconn\"]");
        let path = Path::root()
            .key("network")
            .key("interfaces")
            .index(2)
            .key("mtu");
        assert_eq!(path.to_string(), "network.interfaces[2].mtu");
    }

    #[test]
    fn quotes_briefly_and_without_control_characters() {
        assert_eq!(quote("a\u{1b}[31m\n"), "\"a\\u{1b}[31m\\n\"");
        assert!(quote(&"x".repeat(500)).chars().count() < 70);
    }
}
