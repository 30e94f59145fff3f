//! Writes block-style YAML deterministically, for machine configs and for rendered files.

mod style;

use serde_json::Value;

use crate::document::API_VERSION;
use crate::yaml::{YamlNode, YamlValue};
use style::YamlStyle;

/// Serializes a value in the style of a Kubernetes manifest. Keys keep their order, and the
/// document ends with a newline.
#[must_use]
pub fn to_yaml(value: &Value) -> String {
    let style = YamlStyle::Manifest;
    let mut writer = YamlWriter {
        text: String::new(),
        style,
    };
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                writer.write_json_field(0, key, value);
            }
        }
        Value::Array(entries) if !entries.is_empty() => {
            for entry in entries {
                writer.write_json(0, "-", entry);
            }
        }
        Value::String(text) => writer.line(0, &style.format_string(text, 0)),
        single => writer.line(0, &single.to_string()),
    }
    writer.finish()
}

/// Builds the text of a YAML document.
pub struct YamlWriter {
    text: String,
    style: YamlStyle,
}

impl YamlWriter {
    /// Starts a document with the `apiVersion` of machined configs and the given `kind`.
    pub fn with_header(kind: &str) -> Self {
        Self {
            text: format!("apiVersion: {API_VERSION}\nkind: {kind}\n"),
            style: YamlStyle::Config,
        }
    }

    /// Starts a document without the `apiVersion` and `kind` header.
    pub fn empty() -> Self {
        Self {
            text: String::new(),
            style: YamlStyle::Config,
        }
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
        self.write_after_head(
            indent,
            &format!("{}:", self.style.quote_if_needed(name)),
            node,
        );
    }

    /// Writes a node after `head`, which is either `key:` or the dash of a list entry.
    fn write_after_head(&mut self, indent: usize, head: &str, node: &YamlNode) {
        match &node.body {
            YamlValue::Map(entries) if !entries.is_empty() => {
                self.write_mapping(indent, head, |writer| {
                    for (key, node) in entries {
                        writer.field(indent + 2, key.text.as_deref().unwrap_or_default(), node);
                    }
                });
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

    /// Writes a mapping that is not empty. In a list, its first key goes on the line of the dash.
    fn write_mapping(&mut self, indent: usize, head: &str, write_fields: impl FnOnce(&mut Self)) {
        if head == "-" {
            let dash = self.text.len() + indent;
            write_fields(self);
            self.text.replace_range(dash..=dash, "-");
        } else {
            self.line(indent, head);
            write_fields(self);
        }
    }

    fn write_string(&mut self, indent: usize, head: &str, value: &str) {
        let value = self.style.format_string(value, indent + 2);
        self.line(indent, &format!("{head} {value}"));
    }

    /// Returns the YAML text that was written.
    pub fn finish(self) -> String {
        self.text
    }

    /// Writes `key:` to start a nested mapping or list.
    pub(crate) fn write_section_key(&mut self, indent: usize, key: &str) {
        self.line(indent, &format!("{key}:"));
    }

    /// Writes `key:` to start a nested mapping or list, and quotes the user-supplied key if
    /// necessary.
    pub(crate) fn write_quoted_section_key(&mut self, indent: usize, key: &str) {
        self.write_section_key(indent, &self.style.quote_if_needed(key));
    }

    /// Writes `key: true`.
    pub(crate) fn write_true_field(&mut self, indent: usize, key: &str) {
        self.line(indent, &format!("{key}: true"));
    }

    /// Writes a key with a string value. Multi-line text such as PEM becomes a block scalar.
    pub fn write_string_field(&mut self, indent: usize, key: &str, value: &str) {
        self.write_string(indent, &format!("{key}:"), value);
    }

    /// Writes a key with a list of strings, or nothing if the list is empty.
    pub(crate) fn write_string_list(&mut self, indent: usize, key: &str, values: &[String]) {
        if values.is_empty() {
            return;
        }
        self.write_section_key(indent, key);
        for value in values {
            self.line(
                indent + 2,
                &format!("- {}", self.style.quote_if_needed(value)),
            );
        }
    }

    /// Writes a key with an arbitrary JSON value.
    pub fn write_json_field(&mut self, indent: usize, key: &str, value: &Value) {
        let key = self.style.quote_if_needed(key);
        self.write_json(indent, &format!("{key}:"), value);
    }

    /// Writes a JSON value after `head`, which is either `key:` or the dash of a list entry.
    fn write_json(&mut self, indent: usize, head: &str, value: &Value) {
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                self.write_mapping(indent, head, |writer| {
                    for (key, value) in fields {
                        writer.write_json_field(indent + 2, key, value);
                    }
                });
            }
            Value::Array(entries) if !entries.is_empty() => {
                let entry_indent = match (self.style, head) {
                    (YamlStyle::Config, "-") => return self.line(indent, &format!("- {value}")),
                    (YamlStyle::Config, _) | (YamlStyle::Manifest, "-") => indent + 2,
                    (YamlStyle::Manifest, _) => indent,
                };
                self.line(indent, head);
                for entry in entries {
                    self.write_json(entry_indent, "-", entry);
                }
            }
            Value::String(text) => self.write_string(indent, head, text),
            single => self.line(indent, &format!("{head} {single}")),
        }
    }

    fn line(&mut self, indent: usize, text: &str) {
        self.text.extend(std::iter::repeat_n(' ', indent));
        self.text.push_str(text);
        self.text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_and_manifest_styles_keep_their_own_layout_and_quoting() {
        let list = serde_json::json!([[1], { "id": [] }, "/a", "inf", "a\nb", "a\n", "\r"]);
        let mut config = YamlWriter::empty();
        config.write_json_field(0, "k", &list);
        let expected = r#""k":
  - [1]
  - id: []
  - "/a"
  - inf
  - "a\nb"
  - |
    a
  - "\r"
"#;
        assert_eq!(config.finish(), expected);
        let expected = r#"k:
-
  - 1
- id: []
- /a
- "inf"
- |-
  a
  b
- "a\n"
- "\U0000000d"
"#;
        assert_eq!(to_yaml(&serde_json::json!({ "k": list })), expected);
        assert_eq!(to_yaml(&Value::from("a\n\nb\n")), "|\na\n\nb\n");
    }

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
