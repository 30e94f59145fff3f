//! Masks the digests in a reconcile pass's intermediate values before they are returned to callers.
//!
//! Digests show which contents are equal, but plain digests would let a caller guess weak
//! passwords. They are therefore hashed again with a secret random key.

use machine_plan::formats::digest::digest;
use serde::Serialize;
use serde_json::Value;
use tonic::Status;

/// Fields with digests of public data, which users compare. These are not masked.
const PUBLIC_DIGEST_FIELDS: [&str; 2] = ["sha256", "spki_sha256"];

/// The length of a SHA-256 digest in hexadecimal digits.
const DIGEST_LENGTH: usize = 64;

/// Masks digests with a random key that is different in each run of the agent.
pub struct DigestMasker([u8; 32]);

impl DigestMasker {
    /// Creates a digest masker with a new random key.
    pub fn new() -> Self {
        Self(rand::random())
    }

    /// Serializes a value as JSON, with its digests masked.
    pub fn to_masked_json<T: Serialize>(&self, value: Option<&T>) -> Result<String, Status> {
        let failed = |e: serde_json::Error| {
            Status::internal(format!(
                "cannot serialize the reconciler's state or plan as JSON for the Inspect call: {e}"
            ))
        };
        let mut value = serde_json::to_value(value).map_err(failed)?;
        self.mask(&mut value);
        serde_json::to_string(&value).map_err(failed)
    }

    fn mask(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.mask_digests(text),
            Value::Array(all) => all.iter_mut().for_each(|one| self.mask(one)),
            Value::Object(fields) => {
                let fields = fields.iter_mut();
                let secret =
                    fields.filter(|(name, _)| !PUBLIC_DIGEST_FIELDS.contains(&name.as_str()));
                secret.for_each(|(_, one)| self.mask(one));
            }
            _ => {}
        }
    }

    /// Masks each digest in a text, such as kubelet's inputs `DIGEST by token`. An image's
    /// `sha256:` digest is public and is not masked.
    fn mask_digests(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        for piece in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
            let digits = piece.trim_end_matches(|c: char| !c.is_ascii_hexdigit());
            if digits.len() == DIGEST_LENGTH && !masked.ends_with("sha256:") {
                masked += &digest(&[&self.0, digits.as_bytes()].concat());
                masked += &piece[DIGEST_LENGTH..];
            } else {
                masked += piece;
            }
        }
        masked
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn digest_inside_a_string_is_masked_but_an_image_digest_is_not() {
        let (shown, inputs) = (DigestMasker::new(), digest(b"harbour"));
        let masked = shown.mask_digests(&inputs);
        assert_ne!(masked, inputs);
        let text = shown
            .to_masked_json(Some(&format!("é {inputs} by token")))
            .unwrap();
        assert_eq!(text, format!("\"é {masked} by token\""));
        let image = format!("pause@sha256:{inputs}");
        assert_eq!(shown.mask_digests(&image), image);
    }

    #[test]
    fn equal_digests_mask_alike_only_within_one_masker_and_spki_sha256_is_not_masked() {
        let (one, other) = (digest(b"harbour"), digest(b"quay"));
        let value = json!({ "a": one, "b": [one, other], "spki_sha256": one, "text": "etcd" });
        let shown: Value =
            serde_json::from_str(&DigestMasker::new().to_masked_json(Some(&value)).unwrap())
                .unwrap();
        assert_eq!(shown["a"], shown["b"][0]);
        assert_ne!(shown["a"], shown["b"][1]);
        assert_eq!(
            (&shown["spki_sha256"], &shown["text"]),
            (&json!(one), &json!("etcd"))
        );
        let later: Value =
            serde_json::from_str(&DigestMasker::new().to_masked_json(Some(&value)).unwrap())
                .unwrap();
        assert!(later["a"] != shown["a"] && shown["a"] != json!(one));
    }
}
