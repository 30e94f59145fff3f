//! Redacts anything that looks like a secret from arbitrary text. Machines already remove the
//! secrets that they know; this catches the rest, and covers older agents that do not redact.

use std::sync::LazyLock;

use data_encoding::BASE64;
use machine_pki::{REDACTED, Secret};
use regex::{Captures, Regex};

/// The maximum length in bytes of a PEM private key, allowing for log timestamps between its lines.
const MAX_KEY_BYTES: usize = 16 << 10;

/// How many bytes are redacted after the start of a private key that has no end marker.
const UNTERMINATED_KEY_BYTES: usize = 4 << 10;

/// Patterns that match secrets, each with its replacement text.
static SECRET_PATTERNS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let shapes = [
        // Proxy or registry credentials in a URL: https://name:password@host.
        (r#"(://[^\s/:@"']*:)[^\s/@"']+@"#, "${1}<redacted>@"),
        // An HTTP Authorization header, including Go's printed form: map[Authorization:[Bearer …]].
        (
            r#"(?i)(authorization[\\"']*[ \t]*[:=][ \t]*[\[\\"']*(?:(?:bearer|basic|digest|negotiate)[ \t]+)?)[^\s"'\\\]]+"#,
            "${1}<redacted>",
        ),
        (
            r"(?i)\b(bearer|basic)[ \t]+[\w+/=.~-]{16,}",
            "${1} <redacted>",
        ),
        // A service account token, or any other JWT.
        (r"\beyJ[\w-]{8,}\.[\w-]+(?:\.[\w-]*)?", "<redacted>"),
        // A bootstrap token. The first part is its public ID.
        (r"\b([a-z0-9]{6})\.[a-z0-9]{16}\b", "${1}.<redacted>"),
        // The enrolment code shown on a machine's console.
        (r"\b[0-9A-Z]{5}(?:-[0-9A-Z]{5}){3}\b", "<redacted>"),
    ];
    let compiled = shapes.into_iter();
    let compiled = compiled.filter_map(|(shape, stays)| Some((Regex::new(shape).ok()?, stays)));
    compiled.collect()
});

/// Matches a key whose name suggests a secret, such as `password` or `token`, and its value.
static SECRET_KEY_VALUE: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let name = r#"(?:pass(?:wd|word|phrase)|secret|token|credentials?|api[-_]?key|access[-_]?key|private[-_]?key|encryption[-_]?key|key-data|\bauth)"#;
    let value = r#"\\"[^"]*\\"|"(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'\\{\[]+"#;
    Regex::new(&format!(r#"(?i)({name}[\\"']*[ \t]*[:=][ \t]*)({value})"#)).ok()
});

/// Matches base64-encoded PEM keys and certificates, as found in kubeconfigs and Kubernetes
/// Secrets.
static BASE64_PEM: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"LS0tLS1CRUdJTi[A-Za-z0-9+/]+=*").ok());

/// Removes secrets from text before it is added to the support archive.
#[derive(Debug, Default)]
pub(super) struct Redactor {
    /// The lines of the client's private key, which are redacted wherever they appear.
    known: Vec<Secret>,
}

impl Redactor {
    /// Creates a redactor that also removes every line of the given private key.
    pub(super) fn with_known_key(key: &Secret) -> Self {
        let lines = key.expose().lines().map(str::trim);
        let lines = lines.filter(|line| line.len() >= 12 && !line.starts_with("-----"));
        Self {
            known: lines.map(|line| Secret::new(line.to_owned())).collect(),
        }
    }

    /// Returns the text with every known or suspected secret replaced by `<redacted>`.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut text = redact_private_keys(&crate::charts::record::redact(text));
        for secret in &self.known {
            if text.contains(secret.expose()) {
                text = text.replace(secret.expose(), REDACTED);
            }
        }
        if let Some(encoded) = &*BASE64_PEM {
            let keep = |found: &Captures<'_>| {
                if is_certificate_only(&found[0]) {
                    found[0].to_owned()
                } else {
                    REDACTED.to_owned()
                }
            };
            text = encoded.replace_all(&text, keep).into_owned();
        }
        for (pattern, replacement) in &*SECRET_PATTERNS {
            text = pattern.replace_all(&text, *replacement).into_owned();
        }
        if let Some(named) = &*SECRET_KEY_VALUE {
            text = named.replace_all(&text, redact_value).into_owned();
        }
        text
    }
}

/// Redacts the value of a matched key-value pair, unless the value is empty, a boolean or null.
fn redact_value(found: &Captures<'_>) -> String {
    let bare = found[2].trim_matches(|c| "\\\"',;)}".contains(c));
    match bare {
        "" | "true" | "false" | "null" | "nil" | REDACTED => found[0].to_owned(),
        _ => format!("{}{REDACTED}", &found[1]),
    }
}

fn is_certificate_only(encoded: &str) -> bool {
    let whole = encoded.trim_end_matches('=');
    let whole = &whole[..whole.len() / 4 * 4];
    let pem = BASE64.decode(whole.as_bytes()).unwrap_or_default();
    let pem = String::from_utf8_lossy(&pem);
    pem.starts_with("-----BEGIN CERTIFICATE") && !pem.contains("PRIVATE")
}

/// Redacts PEM private keys, including keys whose lines are interleaved with other text.
fn redact_private_keys(text: &str) -> String {
    const BEGIN: &str = "PRIVATE KEY-----";
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find(BEGIN) {
        let (before, key) = rest.split_at(at + BEGIN.len());
        clean.push_str(before);
        clean.push_str(REDACTED);
        let near = &key[..key.floor_char_boundary(MAX_KEY_BYTES)];
        let end = near.find("-----END ");
        let end = end.unwrap_or_else(|| key.floor_char_boundary(UNTERMINATED_KEY_BYTES));
        // The END line also contains `PRIVATE KEY-----`; skip it so that it is not taken for the
        // start of another key.
        let after = &key[end..];
        let end_marker = after.find(BEGIN).filter(|at| *at < 40);
        let end_marker = end_marker.map_or(0, |at| at + BEGIN.len());
        clean.push_str(&after[..end_marker]);
        rest = &after[end_marker..];
    }
    clean.push_str(rest);
    clean
}

#[cfg(test)]
mod tests;
