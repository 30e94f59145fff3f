//! Rotates the key that encrypts Kubernetes Secrets in etcd. All control planes complete each step
//! before the next one starts, so every API server can always decrypt what the others write.

use machine_pki::{PkiError, Secret, random_encryption_key};

use super::fields::replace_top_level_fields;
use crate::encryption_rules::EncryptionRules;
use crate::secrets::EncryptionKeys;
use crate::write::YamlWriter;

const IMPORTED_FIELD: &str = "importedEncryption";

/// A step in the rotation of the encryption key for Kubernetes Secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyRotationStep {
    /// The API servers can decrypt with the new key, but still encrypt with the old one.
    AddNewKey,
    /// The API servers encrypt with the new key.
    UseNewKey,
    /// The API servers have only the new key. Imported keys are removed too.
    RemoveOldKey,
}

impl EncryptionKeys {
    /// Returns the next rotation step and the keys that apply it.
    ///
    /// # Errors
    ///
    /// Fails if the operating system provides no random bytes.
    pub fn next_rotation_step(&self) -> Result<(KeyRotationStep, Self), PkiError> {
        let keys = |key: &Option<Secret>, next, previous| Self {
            key: key.clone(),
            next,
            previous,
            imported: self.imported.clone(),
        };
        Ok(match (&self.next, &self.previous) {
            (Some(_), _) => (
                KeyRotationStep::UseNewKey,
                keys(&self.next, None, self.key.clone()),
            ),
            (None, Some(_)) => (
                KeyRotationStep::RemoveOldKey,
                Self {
                    imported: self
                        .imported
                        .as_ref()
                        .and_then(EncryptionRules::without_keys),
                    ..keys(&self.key, None, None)
                },
            ),
            (None, None) => {
                let new = Some(random_encryption_key()?);
                (KeyRotationStep::AddNewKey, keys(&self.key, new, None))
            }
        })
    }

    /// Returns the keys as they were before the last rotation step, or `None` if no rotation is in
    /// progress.
    #[must_use]
    pub fn keys_before_last_rotation_step(&self) -> Option<Self> {
        let (key, next) = match (&self.next, &self.previous) {
            (Some(_), _) => (&self.key, None),
            (None, Some(previous)) => (&Some(previous.clone()), self.key.clone()),
            (None, None) => return None,
        };
        Some(Self {
            key: key.clone(),
            next,
            previous: None,
            imported: self.imported.clone(),
        })
    }
}

/// Returns the keys that are set, each with its field name in the `ClusterSecrets` document.
pub(super) fn keys_with_field_names(
    keys: &EncryptionKeys,
) -> impl Iterator<Item = (&'static str, &Secret)> {
    let fields = [
        ("encryptionKey", &keys.key),
        ("nextEncryptionKey", &keys.next),
        ("previousEncryptionKey", &keys.previous),
    ];
    fields
        .into_iter()
        .filter_map(|(name, key)| Some((name, key.as_ref()?)))
}

pub(super) fn write_imported(out: &mut YamlWriter, keys: &EncryptionKeys) {
    if let Some(rules) = &keys.imported {
        out.write_string_field(0, IMPORTED_FIELD, rules.to_yaml().expose());
    }
}

/// Replaces the encryption keys in a document stream and leaves all other lines unchanged. The
/// caller must parse the result to verify it, because a key that is not on its own line is not
/// found.
#[must_use]
pub fn replace_encryption_keys_in_yaml(text: &Secret, keys: &EncryptionKeys) -> Secret {
    let names = [
        "encryptionKey:",
        "nextEncryptionKey:",
        "previousEncryptionKey:",
    ];
    let is_key = |line: &str| names.iter().any(|name| line.starts_with(name));
    let text = text.expose();
    let line_ending = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let kind = |line: &str| {
        let value = line.strip_prefix("kind:").unwrap_or_default();
        value.trim().trim_matches(['"', '\'']) == crate::document::CLUSTER_SECRETS_KIND
    };
    // Insert the keys where the old ones were, or else after the `kind` line.
    let insert_at = text
        .lines()
        .position(is_key)
        .or_else(|| text.lines().position(kind));
    // Allocate enough up front: a reallocation would leave copies of the secrets in memory.
    let mut new = String::with_capacity(text.len() + 256);
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if !is_key(line) {
            new.push_str(line);
            if !line.ends_with('\n') {
                new.push_str(line_ending);
            }
        }
        if Some(number) == insert_at {
            for (name, key) in keys_with_field_names(keys) {
                for part in [name, ": \"", key.expose().trim(), "\"", line_ending] {
                    new.push_str(part);
                }
            }
        }
    }
    let new = Secret::new(new);
    if keys.imported.is_none() && !text.contains(IMPORTED_FIELD) {
        return new;
    }
    let mut imported = YamlWriter::empty();
    write_imported(&mut imported, keys);
    replace_top_level_fields(&new, &[IMPORTED_FIELD], &Secret::new(imported.finish()))
}
