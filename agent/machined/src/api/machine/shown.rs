//! Masks the digests in a reconcile pass's intermediate values before they are returned to callers.
//!
//! Digests show which contents are equal, but plain digests would let a caller guess weak
//! passwords. They are therefore hashed again with a secret random key.

use machine_plan::digest::digest;
use serde::Serialize;
use serde_json::Value;
use tonic::Status;

/// Fields with digests of public data, which users compare. These are not masked.
const PUBLIC: [&str; 2] = ["sha256", "spki_sha256"];

/// The length of a SHA-256 digest in hexadecimal digits.
const LENGTH: usize = 64;

/// Masks digests with a random key that is different in each run of the agent.
pub struct Shown([u8; 32]);

impl Shown {
    /// Creates a digest masker with a new random key.
    pub fn new() -> Self {
        Self(rand::random())
    }

    /// Serializes a value as JSON, with its digests masked.
    pub fn json<T: Serialize>(&self, value: Option<&T>) -> Result<String, Status> {
        let failed =
            |e: serde_json::Error| Status::internal(format!("cannot serialize the inspected value as JSON: {e}"));
        let mut value = serde_json::to_value(value).map_err(failed)?;
        self.veil(&mut value);
        serde_json::to_string(&value).map_err(failed)
    }

    fn veil(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.veil_digests(text),
            Value::Array(all) => all.iter_mut().for_each(|one| self.veil(one)),
            Value::Object(fields) => {
                let fields = fields.iter_mut();
                let secret = fields.filter(|(name, _)| !PUBLIC.contains(&name.as_str()));
                secret.for_each(|(_, one)| self.veil(one));
            }
            _ => {}
        }
    }

    /// Replaces each digest in a text, such as kubelet's inputs `DIGEST by token`. An image's `sha256:` digest is public.
    fn veil_digests(&self, text: &str) -> String {
        let mut veiled = String::with_capacity(text.len());
        for piece in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
            let digits = piece.trim_end_matches(|c: char| !c.is_ascii_hexdigit());
            if digits.len() == LENGTH && !veiled.ends_with("sha256:") {
                veiled += &digest(&[&self.0, digits.as_bytes()].concat());
                veiled += &piece[LENGTH..];
            } else {
                veiled += piece;
            }
        }
        veiled
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn digest_inside_a_text_is_hidden_too() {
        let (shown, inputs) = (Shown::new(), digest(b"harbour"));
        let veiled = shown.veil_digests(&inputs);
        assert_ne!(veiled, inputs);
        let text = shown.json(Some(&format!("é {inputs} by token"))).unwrap();
        assert_eq!(text, format!("\"é {veiled} by token\""));
        let image = format!("pause@sha256:{inputs}");
        assert_eq!(shown.veil_digests(&image), image);
    }

    #[test]
    fn what_is_the_same_is_shown_as_the_same_in_one_run_alone() {
        let (one, other) = (digest(b"harbour"), digest(b"quay"));
        let value = json!({ "a": one, "b": [one, other], "spki_sha256": one, "text": "etcd" });
        let shown: Value = serde_json::from_str(&Shown::new().json(Some(&value)).unwrap()).unwrap();
        assert_eq!(shown["a"], shown["b"][0]);
        assert_ne!(shown["a"], shown["b"][1]);
        assert_eq!(
            (&shown["spki_sha256"], &shown["text"]),
            (&json!(one), &json!("etcd"))
        );
        let later: Value = serde_json::from_str(&Shown::new().json(Some(&value)).unwrap()).unwrap();
        assert!(later["a"] != shown["a"] && shown["a"] != json!(one));
    }
}
