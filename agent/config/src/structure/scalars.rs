//! Checks scalar values against the schema: enum values, booleans and integers.

use serde_json::Value;

use super::SchemaWalker;
use crate::foreign_names;
use crate::path::{DocumentPath, quote_and_truncate};
use crate::problem::ValueError;
use crate::scalar;
use crate::suggest::closest_match;
use crate::typography;
use crate::yaml::{YamlNode, YamlValue};

impl SchemaWalker<'_, '_> {
    pub(super) fn parse_enum_value(
        &mut self,
        node: &YamlNode,
        choices: &[(&str, &str)],
        path: &DocumentPath,
    ) -> Option<Value> {
        let text = self.text(node, path)?;
        if choices.iter().any(|(word, _)| *word == text) {
            return Some(Value::String(text));
        }
        if let Some(error) = typography::check_curly_quotes_and_invisibles(&text) {
            self.report.reject_subtree_at(node.place, path, error);
            return None;
        }
        let all = choices
            .iter()
            .map(|(word, _)| *word)
            .collect::<Vec<_>>()
            .join(", ");
        let known = || choices.iter().map(|(word, _)| *word);
        let suggestion = foreign_names::translate_other_tools_enum_value(&text, known())
            .or_else(|| closest_match(&text, known()));
        let error = ValueError {
            message: format!(
                "invalid value {}; expected one of {all}",
                quote_and_truncate(&text)
            ),
            hint: suggestion.map(|suggestion| format!("did you mean {suggestion}?")),
            conflicts_with_pod_subnet: false,
        };
        self.report.reject_subtree_at(node.place, path, error);
        None
    }

    pub(super) fn parse_boolean(&mut self, node: &YamlNode, path: &DocumentPath) -> Option<Value> {
        let written = match &node.body {
            YamlValue::Scalar { text, plain: true } => scalar::parse_yaml12_scalar(text),
            _ => None,
        };
        match written {
            Some(Value::Bool(word)) => Some(Value::Bool(word)),
            _ => {
                self.report_wrong_type(
                    node,
                    path,
                    "true or false",
                    "write true or false, without quotes",
                );
                None
            }
        }
    }

    pub(super) fn parse_integer_in_range(
        &mut self,
        node: &YamlNode,
        schema: &Value,
        path: &DocumentPath,
    ) -> Option<Value> {
        let bound = |name: &str| schema.get(name).and_then(Value::as_u64);
        let (min, max) = (
            bound("minimum").unwrap_or(0),
            bound("maximum").unwrap_or(u64::MAX),
        );
        let number = match &node.body {
            YamlValue::Scalar { text, plain: true }
                if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) =>
            {
                text.parse::<u64>()
                    .ok()
                    .filter(|number| (min..=max).contains(number))
            }
            _ => None,
        };
        if number.is_none() {
            let expected = format!("an integer between {min} and {max}");
            let written = node.text().filter(|_| node.describe_type() == "a number");
            match written {
                Some(text) => {
                    let error = ValueError::new(format!("must be {expected}, but is {text}"));
                    self.report.reject_subtree_at(node.place, path, error);
                }
                None => self.report_wrong_type(
                    node,
                    path,
                    &expected,
                    "write the number in decimal digits, without quotes",
                ),
            }
        }
        number.map(Value::from)
    }
}
