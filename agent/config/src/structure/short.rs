//! Expands shorthand forms, such as `true` or `key=value:effect`, into the mappings that they
//! abbreviate.

use serde_json::Value;

use crate::scalar;
use crate::schema::{SWITCH, TEXT_IS, is_text, resolve};
use crate::yaml::{Body, Key, Node};

/// Expands a scalar or list into mapping entries. Returns `None` if the schema allows no such
/// shorthand.
pub(super) fn entries(node: &Node, schema: &Value) -> Option<Vec<(Key, Node)>> {
    match &node.body {
        Body::Scalar { text, plain } if !node.is_nothing() => {
            let switch = *plain && matches!(scalar::plain(text), Some(Value::Bool(_)));
            if switch && schema["properties"].get(SWITCH).is_some() {
                return Some(vec![entry(node, SWITCH, text, true)]);
            }
            parts(schema.get(TEXT_IS)?.as_str()?, node, text)
        }
        // A list of `name=value` strings, the syntax of sysctl files and kubectl labels.
        Body::List(items) if schema.get("additionalProperties").is_some_and(is_text) => {
            let pair = |item: &Node| {
                let (name, value) = item.text()?.split_once('=')?;
                Some(entry(item, name.trim(), value.trim(), false))
            };
            items.iter().map(pair).collect()
        }
        _ => None,
    }
}

/// Splits `text` into fields according to a pattern such as `key=value:effect`, in which `=value`
/// is optional. A pattern without separators names one field that takes the whole text.
fn parts(form: &str, node: &Node, text: &str) -> Option<Vec<(Key, Node)>> {
    let Some((front, last)) = form.split_once(':') else {
        return Some(vec![entry(node, form, text, false)]);
    };
    let (written, end) = text.rsplit_once(':')?;
    let (first, middle) = front.split_once('=')?;
    let mut entries = match written.split_once('=') {
        Some((name, value)) => vec![
            entry(node, first, name, false),
            entry(node, middle, value, false),
        ],
        None => vec![entry(node, first, written, false)],
    };
    entries.push(entry(node, last, end, false));
    Some(entries)
}

fn entry(at: &Node, name: &str, text: &str, plain: bool) -> (Key, Node) {
    let key = Key {
        text: Some(name.to_owned()),
        place: at.place,
    };
    let text = text.to_owned();
    let body = Body::Scalar { text, plain };
    let (place, bytes) = (at.place, at.bytes.clone());
    (key, Node { place, bytes, body })
}

/// Returns a hint on how to write the mapping. The hint lists the fields if there are at most
/// eight.
pub(super) fn hint(schema: &Value) -> String {
    const FEW: usize = 8;
    let known = resolve(schema).get("properties").and_then(Value::as_object);
    match known {
        Some(known) if known.len() <= FEW => {
            let names: Vec<_> = known.keys().map(String::as_str).collect();
            let names = names.join(", ");
            format!("write the fields indented on the following lines: {names}")
        }
        Some(_) => "write the fields indented on the following lines".to_owned(),
        None => "write one indented name: value pair per line".to_owned(),
    }
}
