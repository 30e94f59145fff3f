//! Recognizes text that Git or an encryption tool has left in place of the real content.

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::yaml::{SourcePosition, YamlNode};

/// The start of every value that SOPS has encrypted.
pub const SOPS_VALUE_PREFIX: &str = "ENC[AES256_GCM,";

const CIPHERTEXT_PREFIXES: [(&str, &str); 4] = [
    (SOPS_VALUE_PREFIX, "SOPS"),
    ("-----BEGIN AGE ENCRYPTED FILE-----", "age"),
    ("-----BEGIN PGP MESSAGE-----", "PGP"),
    ("$ANSIBLE_VAULT;", "Ansible Vault"),
];

/// Returns an error if the text is a Git LFS pointer or has a merge conflict marker. The message
/// starts with `subject`.
#[must_use]
pub fn git_leftover_error(subject: &str, text: &str) -> Option<ValueError> {
    if text.starts_with("version https://git-lfs.github.com/spec/") {
        let error = ValueError::new(format!("{subject} is a Git LFS pointer"));
        return Some(error.with_hint("download the content with: git lfs pull"));
    }
    let is_marker = |line: &str| matches!(line.split(' ').next(), Some("<<<<<<<" | ">>>>>>>"));
    let line = text.lines().position(is_marker)? + 1;
    let message = format!("{subject} has a Git merge conflict marker on line {line}");
    Some(ValueError::new(message).with_hint("resolve the conflict, and remove the markers"))
}

/// Returns an error if the text starts with ciphertext, after any comment lines. The message
/// starts with `subject`.
#[must_use]
pub fn ciphertext_error(subject: &str, text: &str) -> Option<ValueError> {
    let first = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#') && *line != "---")?;
    let mut prefixes = CIPHERTEXT_PREFIXES.iter();
    let (_, tool) = prefixes.find(|(prefix, _)| first.starts_with(*prefix))?;
    let message = format!("{subject} contains {tool} ciphertext that was not decrypted");
    let hint = "use the clear text, or a whole file that is encrypted with SOPS or age; a SOPS \
                file needs its sops metadata, and an age file must start with its BEGIN line";
    Some(ValueError::new(message).with_hint(hint))
}

/// Like [`ciphertext_error`] for a file of any format, which may have SOPS values anywhere.
pub fn file_ciphertext_error(subject: &str, text: &str) -> Option<ValueError> {
    let start = text.find(SOPS_VALUE_PREFIX).unwrap_or(0);
    ciphertext_error(subject, text.get(start..)?)
}

/// Returns the first value of a patch that is ciphertext or was left by Git.
pub fn find_unusable_value(root: &YamlNode) -> Option<(SourcePosition, DocumentPath, ValueError)> {
    let mut found = None;
    root.visit_texts(&DocumentPath::root(), &mut |path, place, text| {
        if found.is_none() {
            let error = git_leftover_error("the value", text);
            let error = error.or_else(|| ciphertext_error("the value", text));
            found = error.map(|error| (place, path.clone(), error));
        }
    });
    found
}
