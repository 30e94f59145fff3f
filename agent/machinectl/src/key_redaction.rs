//! Removes private keys from messages. A key that was given in place of a file name would otherwise
//! reach terminals and CI logs.

use std::sync::LazyLock;

use machine_pki::REDACTED;
use regex::Regex;

/// Matches an age or PEM private key. `sops` wraps its errors, and starts each line with `|`.
static PRIVATE_KEY: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let age = r"(AGE-SECRET-KEY-|age-secret-key-)[0-9A-Za-z-]{8,}";
    let pem = r"(PRIVATE[\s|]+KEY-----)(?:[\s|]|\\[rn])*[0-9A-Za-z+/]{16}[^-]*";
    Regex::new(&format!("{age}|{pem}")).ok()
});

/// Returns the text with each age or PEM private key replaced by `<redacted>`.
pub fn without_private_keys(text: &str) -> String {
    let Some(pattern) = &*PRIVATE_KEY else {
        return text.to_owned();
    };
    let replacement = ["${1}${2}", REDACTED].concat();
    pattern.replace_all(text, replacement.as_str()).into_owned()
}

/// Whether the text contains an age or PEM private key.
pub fn has_private_key(text: &str) -> bool {
    (PRIVATE_KEY.as_ref()).is_some_and(|pattern| pattern.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_are_removed_and_advice_about_them_is_kept() {
        for text in [
            "open AGE-SECRET-KEY-1QQQQQQQQQQQQ: no such file",
            "open AGE-SECRET-KEY-PQ-1QQQQQQQQQQQQ: no such file",
            "-----BEGIN PRIVATE\n | KEY-----\n | QQQQQQQQQQQQQQQQ\nQQ==\n-----END PRIVATE KEY-----: no such file",
        ] {
            let shown = without_private_keys(text);
            assert!(has_private_key(text), "{text}");
            assert!(
                !shown.contains("QQ") && shown.ends_with(": no such file"),
                "{shown}"
            );
        }
        let advice = "a key starts with AGE-SECRET-KEY- or -----BEGIN PRIVATE KEY----- on a line";
        assert_eq!(without_private_keys(advice), advice);
    }
}
