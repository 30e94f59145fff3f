//! Rendered files: the path, mode and content of each file that should exist on the machine.

use std::fmt;
use std::sync::OnceLock;

use machine_pki::{REDACTED, Secret};
use serde::{Serialize, Serializer};

use crate::formats::digest::digest;

/// The desired state of one file. The file is always replaced as a whole, never edited in place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RenderedFile {
    /// The absolute path on the machine.
    pub path: String,
    /// The Unix permission bits.
    pub mode: u32,
    /// The file's content, which may be secret.
    pub content: FileContent,
}

/// The content of a rendered file, either plain or secret. Secret content is redacted in all
/// output.
#[derive(Clone, PartialEq, Eq)]
pub enum FileContent {
    /// Content that may be printed.
    Plain(TextWithDigest),
    /// Content that is or contains a key or token, and must not be printed.
    Secret(Secret),
}

/// A string that caches its digest, because every reconcile pass needs the digest.
#[derive(Debug, Clone, Eq)]
pub struct TextWithDigest {
    text: String,
    digest: OnceLock<String>,
}

impl From<String> for TextWithDigest {
    fn from(text: String) -> Self {
        Self {
            text,
            digest: OnceLock::new(),
        }
    }
}

impl std::ops::Deref for TextWithDigest {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq for TextWithDigest {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl RenderedFile {
    /// Returns the SHA-256 digest of the file's content as hex.
    #[must_use]
    pub fn digest(&self) -> String {
        let compute = || digest(self.content.expose().as_bytes());
        match &self.content {
            FileContent::Plain(plain) => plain.digest.get_or_init(compute).clone(),
            FileContent::Secret(_) => compute(),
        }
    }

    /// Creates a world-readable file (mode 0644).
    #[must_use]
    pub fn world_readable(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            mode: 0o644,
            content: FileContent::Plain(text.into().into()),
        }
    }

    /// Creates a root-only file (mode 0600) whose content may still be printed.
    #[must_use]
    pub fn root_only(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            mode: 0o600,
            content: FileContent::Plain(text.into().into()),
        }
    }

    /// Creates a root-only file (mode 0600) whose content is redacted in all output.
    #[must_use]
    pub fn secret(path: impl Into<String>, text: Secret) -> Self {
        Self {
            path: path.into(),
            mode: 0o600,
            content: FileContent::Secret(text),
        }
    }
}

impl FileContent {
    /// Returns the content to write, even if it is secret. Check [`Self::is_secret`] before
    /// printing it.
    #[must_use]
    pub fn expose(&self) -> &str {
        match self {
            Self::Plain(plain) => &plain.text,
            Self::Secret(secret) => secret.expose(),
        }
    }

    /// Returns the content for display, or a redaction marker if it is secret.
    #[must_use]
    pub fn redacted(&self) -> &str {
        match self {
            Self::Plain(plain) => &plain.text,
            Self::Secret(_) => REDACTED,
        }
    }

    /// Whether the content must not be printed.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        matches!(self, Self::Secret(_))
    }
}

impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(plain) => f.debug_tuple("Plain").field(&plain.text).finish(),
            Self::Secret(_) => write!(f, "Secret({REDACTED})"),
        }
    }
}

impl Serialize for FileContent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.redacted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_file_has_mode_0600_and_is_redacted_in_json_and_debug_output() {
        let file = RenderedFile::secret("/etc/key", Secret::new("hunter2".to_owned()));
        assert_eq!(file.content.expose(), "hunter2");
        assert_eq!(file.mode, 0o600);
        let json = serde_json::to_string(&file).unwrap();
        assert!(
            !json.contains("hunter2") && !format!("{file:?}").contains("hunter2"),
            "{json}"
        );
    }
}
