//! Finds template variables, such as `${DOMAIN}`, and secret references that the user expected
//! to be replaced.

use crate::path::{DocumentPath, DocumentPathSegment};
use crate::yaml::{self, SourcePosition, YamlNode};

/// The hint for a value that contains a variable.
pub const VARIABLE_HINT: &str =
    "variables are not expanded; write the value, or run the file through envsubst first";

const REFERENCE_HINT: &str = "references are not resolved; write the value in an encrypted file, \
                              or resolve the reference first, as with op inject or vals eval";

/// The fields that hold other programs' files, in which variables are common.
const VERBATIM_FIELDS: [&str; 4] = ["extraManifests", "manifests", "files", "udevRules"];

/// Whether the text contains `${name}`, `{{ name }}`, or `$NAME` as a word in upper case.
#[must_use]
pub fn has_variable(text: &str) -> bool {
    let is_enclosed = |open: &str, close: &str| {
        text.split_once(open)
            .is_some_and(|(_, rest)| rest.contains(close))
    };
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '$'));
    let mut names = words.filter_map(|word| word.strip_prefix('$'));
    is_enclosed("${", "}")
        || is_enclosed("{{", "}}")
        || names.any(|name| {
            name.starts_with(|c: char| c.is_ascii_uppercase())
                && !name.contains(|c: char| c.is_ascii_lowercase())
        })
}

/// Whether the text refers to a secret in the syntax of 1Password, vals, Bank-Vaults or the Argo CD
/// Vault plugin. A Vault reference has a `#key`, unlike the address `vault:8200`.
fn is_secret_reference(text: &str) -> bool {
    let text = text.trim_start();
    let starts_with_any = |prefixes: [&str; 2]| prefixes.iter().any(|one| text.starts_with(*one));
    starts_with_any(["op://", "vault://"])
        || (starts_with_any(["ref+", "secretref+"]) && text.contains("://"))
        || (starts_with_any(["vault:", "<path:"]) && text.contains('#'))
}

/// Describes the variable or secret reference in the text, with a hint and without quoting the text.
#[must_use]
pub fn describe_placeholder(text: &str) -> Option<String> {
    if is_secret_reference(text) {
        return Some(format!("a secret reference ({REFERENCE_HINT})"));
    }
    has_variable(text).then(|| format!("a template variable ({VARIABLE_HINT})"))
}

/// Returns a warning for each field of a config or secrets stream that contains a variable.
#[must_use]
pub fn variable_warnings(stream: &str) -> Vec<String> {
    let documents = yaml::parse(stream, &mut Vec::new());
    let found = documents.iter().flat_map(find_variables);
    found.map(|(_, warning)| warning).collect()
}

/// Returns the position of each variable with a warning, which never quotes the value.
pub fn find_variables(root: &YamlNode) -> Vec<(SourcePosition, String)> {
    let is_verbatim = |segment: &DocumentPathSegment| match segment {
        DocumentPathSegment::Key(key) => VERBATIM_FIELDS.contains(&key.as_str()),
        DocumentPathSegment::Index(_) => false,
    };
    let mut found = Vec::new();
    root.visit_texts(&DocumentPath::root(), &mut |path, place, text| {
        if !path.segments().iter().any(is_verbatim)
            && let Some(placeholder) = describe_placeholder(text)
        {
            let warning = format!("{path} contains {placeholder}");
            found.push((place, warning));
        }
    });
    found
}
