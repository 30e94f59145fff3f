//! Serializes JSON values as YAML, deterministically.
//!
//! The output is compared with files on disk, read on consoles and stored in golden tests. Keys
//! therefore keep their order, multi-line text becomes a literal block, and strings that YAML could
//! read as another type are quoted.

use serde_json::Value;

/// Serializes the value as a YAML document that ends with a newline.
#[must_use]
pub fn to_yaml(value: &Value) -> String {
    let mut out = String::new();
    match value {
        Value::Object(map) if !map.is_empty() => write_map(&mut out, map, 0, false),
        Value::Array(items) if !items.is_empty() => write_list(&mut out, items, 0),
        scalar => {
            write_inline(&mut out, scalar, 0);
            out.push('\n');
        }
    }
    out
}

fn indent(out: &mut String, depth: usize) {
    for _ in 0..depth {
        out.push_str("  ");
    }
}

/// Writes a YAML mapping. `inline_first` means that the first key continues the current line, after
/// a list's dash.
fn write_map(
    out: &mut String,
    map: &serde_json::Map<String, Value>,
    depth: usize,
    inline_first: bool,
) {
    for (index, (key, value)) in map.iter().enumerate() {
        if index > 0 || !inline_first {
            indent(out, depth);
        }
        write_scalar(out, key);
        out.push(':');
        match value {
            Value::Object(inner) if !inner.is_empty() => {
                out.push('\n');
                write_map(out, inner, depth + 1, false);
            }
            Value::Array(items) if !items.is_empty() => {
                out.push('\n');
                write_list(out, items, depth);
            }
            scalar => {
                out.push(' ');
                write_inline(out, scalar, depth + 1);
                out.push('\n');
            }
        }
    }
}

fn write_list(out: &mut String, items: &[Value], depth: usize) {
    for item in items {
        indent(out, depth);
        match item {
            Value::Object(inner) if !inner.is_empty() => {
                out.push_str("- ");
                write_map(out, inner, depth + 1, true);
            }
            Value::Array(inner) if !inner.is_empty() => {
                out.push_str("-\n");
                write_list(out, inner, depth + 1);
            }
            scalar => {
                out.push_str("- ");
                write_inline(out, scalar, depth + 1);
                out.push('\n');
            }
        }
    }
}

/// Writes a scalar or an empty collection, without a trailing newline.
fn write_inline(out: &mut String, value: &Value, depth: usize) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(yes) => out.push_str(if *yes { "true" } else { "false" }),
        Value::Number(number) => out.push_str(&number.to_string()),
        Value::String(text) if fits_literal_block(text) => write_block(out, text, depth),
        Value::String(text) => write_scalar(out, text),
        Value::Array(_) => out.push_str("[]"),
        Value::Object(_) => out.push_str("{}"),
    }
}

/// Whether the text is multi-line and survives a YAML literal block unchanged. Blocks have no
/// escapes, take their indentation from the first line, and end in at most one newline.
fn fits_literal_block(text: &str) -> bool {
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

fn write_block(out: &mut String, text: &str, depth: usize) {
    out.push('|');
    if !text.ends_with('\n') {
        out.push('-');
    }
    for line in text.lines() {
        out.push('\n');
        if !line.is_empty() {
            indent(out, depth);
            out.push_str(line);
        }
    }
}

fn write_scalar(out: &mut String, text: &str) {
    if is_plain(text) {
        out.push_str(text)
    } else {
        write_quoted(out, text)
    }
}

fn write_quoted(out: &mut String, text: &str) {
    out.push('"');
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
}

/// Whether every YAML parser reads the text as a string without quotes. This is stricter than YAML
/// requires, so that YAML 1.1 parsers (`no`, `012`, `1_000`, `12:30:45`) agree with YAML 1.2
/// parsers.
fn is_plain(text: &str) -> bool {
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn renders_block_style_yaml_with_minimal_quoting() {
        let pod = json!({
            "kind": "Pod",
            "metadata": { "name": "etcd", "labels": { "tier": "control-plane" }, "empty": {} },
            "spec": { "containers": [{ "command": ["etcd", "--name=cp1"], "count": 1 }], "none": [] },
            "text": "one\n  two\n",
            "version": "1.20",
            "truth": "no",
        });
        let expected = "\
kind: Pod
metadata:
  name: etcd
  labels:
    tier: control-plane
  empty: {}
spec:
  containers:
  - command:
    - etcd
    - --name=cp1
    count: 1
  none: []
text: |
  one
    two
version: \"1.20\"
truth: \"no\"
";
        assert_eq!(to_yaml(&pod), expected);
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i32>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
            "[a-z:# \n'\"|>-]{0,12}".prop_map(Value::from),
            "[0-9eE+._:x-]{1,8}".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 32, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::btree_map("[ -~\n]{0,8}", inner, 0..5)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn rendered_yaml_parses_back_to_the_same_value(value in any_json()) {
            let text = to_yaml(&value);
            let read: Value = serde_saphyr::from_str(&text)
                .map_err(|error| TestCaseError::fail(format!("{error}\n{text}")))?;
            prop_assert_eq!(read, value, "{}", text);
        }
    }
}
