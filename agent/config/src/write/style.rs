//! The two styles of the YAML writer, and how each style formats a string.
//!
//! Neither style may change. The agent compares rendered files with those on disk, so different
//! bytes would restart components after an upgrade.

/// The layout and quoting rules of a document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum YamlStyle {
    /// For machine configs. Lists are indented below their key, and only simple words are unquoted.
    Config,
    /// For Kubernetes files. Lists align with their key, and paths and flags are unquoted too.
    Manifest,
}

impl YamlStyle {
    /// Formats a key or a string on one line, with quotes if YAML could read it as another type.
    pub(super) fn quote_if_needed(self, text: &str) -> String {
        match self {
            Self::Config => quote_unless_word(text),
            Self::Manifest if is_plain_in_manifest(text) => text.to_owned(),
            Self::Manifest => quote_with_yaml_escapes(text),
        }
    }

    /// Formats a string without a final newline. Multi-line text becomes a literal block if
    /// possible, with its lines indented by `indent`.
    pub(super) fn format_string(self, text: &str, indent: usize) -> String {
        let fits_block = match self {
            Self::Config => fits_config_block(text),
            Self::Manifest => fits_manifest_block(text),
        };
        if !fits_block {
            return self.quote_if_needed(text);
        }
        let mut block = String::from(if text.ends_with('\n') { "|" } else { "|-" });
        for line in text.lines() {
            block.push('\n');
            if !line.is_empty() {
                block.extend(std::iter::repeat_n(' ', indent));
                block.push_str(line);
            }
        }
        block
    }
}

/// Whether `value` can be written unchanged as a block scalar: it has only visible characters and
/// complete lines, and its first line is not indented.
fn fits_config_block(value: &str) -> bool {
    let is_visible = |c: char| {
        matches!(c, '\n' | '\t')
            || !(c.is_control() || matches!(c, '\u{85}' | '\u{2028}' | '\u{2029}' | '\u{feff}'))
    };
    let blank = |line: &str| !line.is_empty() && line.trim().is_empty();
    let mut ends = value.strip_suffix('\n').into_iter();
    ends.any(|lines| !lines.ends_with('\n'))
        && value.starts_with(|c: char| !c.is_whitespace())
        && value.chars().all(is_visible)
        && !value.lines().any(blank)
}

/// Returns `value` unquoted if every YAML parser reads it as a string, and quoted otherwise. JSON
/// quoting is also valid YAML.
fn quote_unless_word(value: &str) -> String {
    let word = value.len() >= 2
        && value.starts_with(|c: char| c.is_ascii_alphabetic())
        && value
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'))
        && !matches!(
            value.to_ascii_lowercase().as_str(),
            "true" | "false" | "null" | "yes" | "no" | "on" | "off"
        );
    if word {
        value.to_owned()
    } else {
        serde_json::Value::from(value).to_string()
    }
}

/// Whether the text is multi-line and survives a YAML literal block unchanged. Blocks have no
/// escapes, take their indentation from the first line, and end in at most one newline.
fn fits_manifest_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n')
        && !body.ends_with('\n')
        && !body.starts_with([' ', '\n'])
        && body.chars().all(|ch| ch == '\n' || is_printable(ch))
        && !body.lines().any(|line| line.ends_with(' '))
}

fn is_printable(ch: char) -> bool {
    !ch.is_control() && !matches!(ch, '\u{feff}' | '\u{2028}' | '\u{2029}')
}

fn quote_with_yaml_escapes(text: &str) -> String {
    let mut out = String::from('"');
    for ch in text.chars() {
        match ch {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            ch if is_printable(ch) => out.push(ch),
            ch => out.push_str(&format!("\\U{:08x}", u32::from(ch))),
        }
    }
    out.push('"');
    out
}

/// Whether every YAML parser reads the text as a string without quotes. This is stricter than YAML
/// requires, so that YAML 1.1 parsers (`no`, `012`, `1_000`, `12:30:45`) agree with YAML 1.2
/// parsers.
fn is_plain_in_manifest(text: &str) -> bool {
    const RESERVED_WORDS: [&str; 12] = [
        "true", "false", "yes", "no", "on", "off", "null", "y", "n", "~", "inf", "nan",
    ];
    let starts_safely = text
        .starts_with(|first: char| first.is_ascii_alphabetic() || first == '/' || first == '_')
        || (text.starts_with("--") && text.len() > 3);
    let all_safe = text
        .chars()
        .all(|ch| ch.is_ascii_alphanumeric() || "-_./:=,+@$()* ?&%".contains(ch));
    starts_safely
        && all_safe
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.starts_with("---")
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str())
}
