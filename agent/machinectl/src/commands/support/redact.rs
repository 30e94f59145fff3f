//! What looks like a secret, in any text. The machines take out what they know to be one before they send it; this
//! finds what they cannot know, and what agents send that do not do so yet.

use std::sync::LazyLock;

use data_encoding::BASE64;
use machine_pki::{REDACTED, Secret};
use regex::{Captures, Regex};

/// The longest private key that is written down, as PEM between times of log lines.
const LONGEST_KEY: usize = 16 << 10;

/// What is taken out of a key whose end is missing.
const CUT_KEY: usize = 4 << 10;

/// A shape that secrets have, and what stays of it.
static SHAPES: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let shapes = [
        // Who somebody is to a proxy or a registry: https://name:password@host.
        (r#"(://[^\s/:@"']*:)[^\s/@"']+@"#, "${1}<redacted>@"),
        // An HTTP header, also as programs print it: map[Authorization:[Bearer …]].
        (
            r#"(?i)(authorization[\\"']*[ \t]*[:=][ \t]*[\[\\"']*(?:(?:bearer|basic|digest|negotiate)[ \t]+)?)[^\s"'\\\]]+"#,
            "${1}<redacted>",
        ),
        (
            r"(?i)\b(bearer|basic)[ \t]+[\w+/=.~-]{16,}",
            "${1} <redacted>",
        ),
        // A service account's token, or any other JWT.
        (r"\beyJ[\w-]{8,}\.[\w-]+(?:\.[\w-]*)?", "<redacted>"),
        // A bootstrap token: its first half is its name.
        (r"\b([a-z0-9]{6})\.[a-z0-9]{16}\b", "${1}.<redacted>"),
        // The code on a machine's console.
        (r"\b[0-9A-Z]{5}(?:-[0-9A-Z]{5}){3}\b", "<redacted>"),
    ];
    let compiled = shapes.into_iter();
    let compiled = compiled.filter_map(|(shape, stays)| Some((Regex::new(shape).ok()?, stays)));
    compiled.collect()
});

/// A name that says that a secret follows, and what follows.
static NAMED: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let name = r#"(?:pass(?:wd|word|phrase)|secret|token|credentials?|api[-_]?key|access[-_]?key|private[-_]?key|encryption[-_]?key|key-data|\bauth)"#;
    let value = r#"\\"[^"]*\\"|"(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'\\{\[]+"#;
    Regex::new(&format!(r#"(?i)({name}[\\"']*[ \t]*[:=][ \t]*)({value})"#)).ok()
});

/// PEM in base64, as kubeconfigs and Kubernetes Secrets have it: of keys and of certificates.
static ENCODED: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"LS0tLS1CRUdJTi[A-Za-z0-9+/]+=*").ok());

/// Takes secrets out of texts.
#[derive(Debug, Default)]
pub(super) struct Redactor {
    /// Secrets that are known here, by lines.
    known: Vec<Secret>,
}

impl Redactor {
    /// One that also knows this key.
    pub(super) fn knowing(key: &Secret) -> Self {
        let lines = key.expose().lines().map(str::trim);
        let lines = lines.filter(|line| line.len() >= 12 && !line.starts_with("-----"));
        Self {
            known: lines.map(|line| Secret::new(line.to_owned())).collect(),
        }
    }

    /// The text with `<redacted>` in place of what is, or may be, a secret.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut text = without_keys(text);
        for secret in &self.known {
            if text.contains(secret.expose()) {
                text = text.replace(secret.expose(), REDACTED);
            }
        }
        if let Some(encoded) = &*ENCODED {
            let keep = |found: &Captures<'_>| {
                if of_certificates(&found[0]) {
                    found[0].to_owned()
                } else {
                    REDACTED.to_owned()
                }
            };
            text = encoded.replace_all(&text, keep).into_owned();
        }
        for (shape, stays) in &*SHAPES {
            text = shape.replace_all(&text, *stays).into_owned();
        }
        if let Some(named) = &*NAMED {
            text = named.replace_all(&text, named_value).into_owned();
        }
        text
    }
}

/// A name and its value, unless the value is none.
fn named_value(found: &Captures<'_>) -> String {
    let bare = found[2].trim_matches(|c| "\\\"',;)}".contains(c));
    match bare {
        "" | "true" | "false" | "null" | "nil" | REDACTED => found[0].to_owned(),
        _ => format!("{}{REDACTED}", &found[1]),
    }
}

fn of_certificates(encoded: &str) -> bool {
    let whole = encoded.trim_end_matches('=');
    let whole = &whole[..whole.len() / 4 * 4];
    let pem = BASE64.decode(whole.as_bytes()).unwrap_or_default();
    let pem = String::from_utf8_lossy(&pem);
    pem.starts_with("-----BEGIN CERTIFICATE") && !pem.contains("PRIVATE")
}

/// Private keys in PEM, in one piece or line by line between other things.
fn without_keys(text: &str) -> String {
    const BEGIN: &str = "PRIVATE KEY-----";
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find(BEGIN) {
        let (before, key) = rest.split_at(at + BEGIN.len());
        clean.push_str(before);
        clean.push_str(REDACTED);
        let near = &key[..key.floor_char_boundary(LONGEST_KEY)];
        let end = near.find("-----END ");
        let end = end.unwrap_or_else(|| key.floor_char_boundary(CUT_KEY));
        // What ends it says PRIVATE KEY, too, and begins nothing.
        let after = &key[end..];
        let told = after.find(BEGIN).filter(|at| *at < 40);
        let told = told.map_or(0, |at| at + BEGIN.len());
        clean.push_str(&after[..told]);
        rest = &after[told..];
    }
    clean.push_str(rest);
    clean
}

#[cfg(test)]
mod tests;
