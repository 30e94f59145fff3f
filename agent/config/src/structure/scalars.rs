//! Checks scalar values against the schema: enum values, booleans and integers.

use serde_json::Value;

use super::Walk;
use crate::foreign_names;
use crate::path::{Path, quote};
use crate::problem::Fault;
use crate::scalar;
use crate::suggest::nearest;
use crate::typography;
use crate::yaml::{Body, Node};

impl Walk<'_, '_> {
    pub(super) fn word(
        &mut self,
        node: &Node,
        words: &[(&str, &str)],
        path: &Path,
    ) -> Option<Value> {
        let text = self.text(node, path)?;
        if words.iter().any(|(word, _)| *word == text) {
            return Some(Value::String(text));
        }
        if let Some(fault) = typography::fault(&text) {
            self.report.broken(node.place, path, fault);
            return None;
        }
        let all = words
            .iter()
            .map(|(word, _)| *word)
            .collect::<Vec<_>>()
            .join(", ");
        let known = || words.iter().map(|(word, _)| *word);
        let near = foreign_names::word(&text, known()).or_else(|| nearest(&text, known()));
        let fault = Fault {
            message: format!("invalid value {}; expected one of {all}", quote(&text)),
            hint: near.map(|near| format!("did you mean {near}?")),
            conflicts_with_pod_subnet: false,
        };
        self.report.broken(node.place, path, fault);
        None
    }

    pub(super) fn boolean(&mut self, node: &Node, path: &Path) -> Option<Value> {
        let written = match &node.body {
            Body::Scalar { text, plain: true } => scalar::plain(text),
            _ => None,
        };
        match written {
            Some(Value::Bool(word)) => Some(Value::Bool(word)),
            _ => {
                self.wrong(
                    node,
                    path,
                    "true or false",
                    "write true or false, without quotes",
                );
                None
            }
        }
    }

    pub(super) fn integer(&mut self, node: &Node, schema: &Value, path: &Path) -> Option<Value> {
        let bound = |name: &str| schema.get(name).and_then(Value::as_u64);
        let (least, most) = (
            bound("minimum").unwrap_or(0),
            bound("maximum").unwrap_or(u64::MAX),
        );
        let number = match &node.body {
            Body::Scalar { text, plain: true }
                if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) =>
            {
                text.parse::<u64>()
                    .ok()
                    .filter(|number| (least..=most).contains(number))
            }
            _ => None,
        };
        if number.is_none() {
            let wanted = format!("an integer between {least} and {most}");
            let written = node.text().filter(|_| node.describe() == "a number");
            match written {
                Some(text) => {
                    let fault = Fault::new(format!("must be {wanted}, but is {text}"));
                    self.report.broken(node.place, path, fault);
                }
                None => self.wrong(node, path, &wanted, "write decimal digits, without quotes"),
            }
        }
        number.map(Value::from)
    }
}
