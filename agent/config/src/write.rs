//! Writes YAML in a readable block style, like a hand-written config.

use serde_json::Value;

use crate::document::API_VERSION;
use crate::yaml::{YamlNode, YamlValue};

/// Builds the text of a YAML document.
pub struct YamlWriter(String);

impl YamlWriter {
    /// Starts a document with the `apiVersion` of machined configs and the given `kind`.
    pub fn with_header(kind: &str) -> Self {
        Self(format!("apiVersion: {API_VERSION}\nkind: {kind}\n"))
    }

    /// Starts a document without the `apiVersion` and `kind` header.
    pub fn empty() -> Self {
        Self(String::new())
    }

    /// Writes all fields of a parsed document. Each scalar keeps its original text.
    pub fn write_document(&mut self, document: &YamlNode) {
        if let YamlValue::Map(entries) = &document.body {
            for (key, node) in entries {
                self.field(0, key.text.as_deref().unwrap_or_default(), node);
            }
        }
    }

    /// Writes a top-level key with a parsed YAML node as its value.
    pub fn write_node(&mut self, key: &str, node: &YamlNode) {
        self.field(0, key, node);
    }

    fn field(&mut self, indent: usize, name: &str, node: &YamlNode) {
        self.write_after_head(indent, &format!("{}:", quote_if_needed(name)), node);
    }

    /// Writes a node after `head`, which is either `key:` or the dash of a list entry.
    fn write_after_head(&mut self, indent: usize, head: &str, node: &YamlNode) {
        match &node.body {
            YamlValue::Map(entries) if !entries.is_empty() => {
                let start = self.0.len();
                if head != "-" {
                    self.line(indent, head);
                }
                for (key, node) in entries {
                    self.field(indent + 2, key.text.as_deref().unwrap_or_default(), node);
                }
                if head == "-" {
                    let dash = start + indent;
                    self.0.replace_range(dash..=dash, "-");
                }
            }
            YamlValue::List(entries) if !entries.is_empty() => {
                self.line(indent, head);
                for entry in entries {
                    self.write_after_head(indent + 2, "-", entry);
                }
            }
            YamlValue::Map(_) => self.line(indent, &format!("{head} {{}}")),
            YamlValue::List(_) => self.line(indent, &format!("{head} []")),
            YamlValue::Scalar { text, plain: false } => self.write_string(indent, head, text),
            YamlValue::Scalar { text, .. } if text.contains('\n') => {
                self.write_string(indent, head, text)
            }
            YamlValue::Scalar { text, .. } if !text.is_empty() => {
                self.line(indent, &format!("{head} {text}"));
            }
            YamlValue::Scalar { .. } | YamlValue::Unsupported => {
                self.line(indent, &format!("{head} null"))
            }
        }
    }

    fn write_string(&mut self, indent: usize, head: &str, value: &str) {
        if !fits_block_scalar(value) {
            return self.line(indent, &format!("{head} {}", quote_if_needed(value)));
        }
        self.line(indent, &format!("{head} |"));
        for line in value.lines() {
            match line {
                "" => self.0.push('\n'),
                line => self.line(indent + 2, line),
            }
        }
    }

    /// Returns the YAML text that was written.
    pub fn finish(self) -> String {
        self.0
    }

    /// Writes `key:` to start a nested mapping or list.
    pub(crate) fn write_section_key(&mut self, indent: usize, key: &str) {
        self.line(indent, &format!("{key}:"));
    }

    /// Writes `key:` to start a nested mapping or list, and quotes the user-supplied key if
    /// necessary.
    pub(crate) fn write_quoted_section_key(&mut self, indent: usize, key: &str) {
        self.write_section_key(indent, &quote_if_needed(key));
    }

    /// Writes `key: true`.
    pub(crate) fn write_true_field(&mut self, indent: usize, key: &str) {
        self.line(indent, &format!("{key}: true"));
    }

    /// Writes a key with a string value. Multi-line text such as PEM becomes a block scalar.
    pub(crate) fn write_string_field(&mut self, indent: usize, key: &str, value: &str) {
        self.write_string(indent, &format!("{key}:"), value);
    }

    /// Writes a key with a list of strings, or nothing if the list is empty.
    pub(crate) fn write_string_list(&mut self, indent: usize, key: &str, values: &[String]) {
        if values.is_empty() {
            return;
        }
        self.write_section_key(indent, key);
        for value in values {
            self.line(indent + 2, &format!("- {}", quote_if_needed(value)));
        }
    }

    /// Writes a key with an arbitrary JSON value.
    pub fn write_json_field(&mut self, indent: usize, key: &str, value: &Value) {
        let key = quote_if_needed(key);
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                self.write_section_key(indent, &key);
                for (name, value) in fields {
                    self.write_json_field(indent + 2, name, value);
                }
            }
            Value::Array(entries) if !entries.is_empty() => {
                self.write_section_key(indent, &key);
                for entry in entries {
                    self.entry(indent + 2, entry);
                }
            }
            Value::String(text) => self.write_string(indent, &format!("{key}:"), text),
            single => self.line(indent, &format!("{key}: {single}")),
        }
    }

    /// Writes one list entry. The first key of a mapping goes on the same line as the dash.
    fn entry(&mut self, indent: usize, value: &Value) {
        let nested = matches!(value, Value::Object(fields) if !fields.is_empty());
        if let Value::String(text) = value {
            return self.write_string(indent, "-", text);
        }
        if !nested {
            return self.line(indent, &format!("- {value}"));
        }
        let start = self.0.len();
        for (name, value) in value.as_object().into_iter().flatten() {
            self.write_json_field(indent + 2, name, value);
        }
        let dash = start + indent;
        self.0.replace_range(dash..=dash, "-");
    }

    fn line(&mut self, indent: usize, text: &str) {
        self.0.extend(std::iter::repeat_n(' ', indent));
        self.0.push_str(text);
        self.0.push('\n');
    }
}

/// Whether `value` can be written unchanged as a block scalar: it has only visible characters and
/// complete lines, and its first line is not indented.
fn fits_block_scalar(value: &str) -> bool {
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
fn quote_if_needed(value: &str) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_yaml_strings_parse_back_unchanged() {
        let values = [
            "cp1",
            "no",
            "10.0.2.15:6443",
            "",
            "a: b",
            "- x",
            "\u{85}\u{2028}\t\u{7}",
            "é \"q\" \\",
            "-----BEGIN X-----\nAAA+/=\n-----END X-----\n",
            " lead\n",
            "two\n\nlines\n",
            "a:\n  b: [1]\n\n  # é\n- x\n",
            "a\n \nb\n",
            "tab\there\n",
            "ends\n\n",
            "\n",
            "#",
            "x\n",
        ];
        for value in values {
            let mut out = YamlWriter::with_header("Test");
            out.write_section_key(0, "a");
            out.write_string_field(2, "b", value);
            out.write_string_list(2, "c", &[value.to_owned()]);
            let text = out.finish();
            let mut problems = Vec::new();
            let roots = crate::yaml::parse(&text, &mut problems);
            assert_eq!(problems, [], "{text}");
            let a = roots[0].get("a").unwrap();
            assert_eq!(a.get("b").unwrap().text(), Some(value), "{text}");
            let crate::yaml::YamlValue::List(list) = &a.get("c").unwrap().body else {
                panic!()
            };
            assert_eq!(list[0].text(), Some(value), "{text}");
        }
    }

    #[test]
    fn nested_json_values_round_trip_through_yaml() {
        use serde_json::json;
        let value = json!({
            "no": "no", "n": 1, "f": 1.5, "t": true, "null": null, "e": {}, "l": [], "a.b/c": "x",
            "list": [{ "name": "v", "value": "2", "deep": { "a": [[1], {}, { "b": [] }] } }, "x", 2],
        });
        let mut out = YamlWriter::with_header("Test");
        out.write_json_field(0, "v", &value);
        let text = out.finish();
        let mut problems = Vec::new();
        let roots = crate::yaml::parse(&text, &mut problems);
        assert_eq!(problems, [], "{text}");
        fn to_json(node: &crate::yaml::YamlNode) -> Value {
            use crate::yaml::YamlValue;
            match &node.body {
                YamlValue::Scalar { text, plain: true } => {
                    crate::scalar::parse_yaml12_scalar(text).unwrap()
                }
                YamlValue::Scalar { text, .. } => text.clone().into(),
                YamlValue::List(entries) => entries.iter().map(to_json).collect(),
                YamlValue::Map(entries) => {
                    let field = |(key, node): &(crate::yaml::YamlKey, crate::yaml::YamlNode)| {
                        (key.text.clone().unwrap(), to_json(node))
                    };
                    Value::Object(entries.iter().map(field).collect())
                }
                YamlValue::Unsupported => panic!(),
            }
        }
        assert_eq!(to_json(roots[0].get("v").unwrap()), value, "{text}");
    }
}
