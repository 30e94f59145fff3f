//! Finds secrets that a SOPS file stores in clear text, because its rule selects only other fields.

use machine_config::ClusterSecrets;
use machine_config::syntax::{DocumentPath, YamlValue, parse_expanding_aliases};

use crate::key_redaction::has_private_key;

/// Returns the sorted paths of the fields in `stored` that hold a private key, or a confidential
/// value of the cluster secrets in `decrypted`.
pub(super) fn find(stored: &[u8], decrypted: &[u8]) -> Vec<String> {
    let secrets = machine_config::parse_secrets_file(decrypted).ok();
    let is_secret = |text: &str| {
        let mut values = secrets.iter().flat_map(ClusterSecrets::secret_values);
        let mut imported = secrets
            .iter()
            .flat_map(|secrets| secrets.encryption.imported_keys());
        has_private_key(text)
            || imported.any(|key| text.contains(key.expose()))
            || values.any(|value| value.expose().trim() == text)
    };
    let documents = parse_expanding_aliases(&String::from_utf8_lossy(stored), &mut Vec::new());
    let roots = documents.iter().map(|root| (DocumentPath::root(), root));
    let mut pending: Vec<_> = roots.collect();
    let mut fields = Vec::new();
    while let Some((path, node)) = pending.pop() {
        match &node.body {
            YamlValue::Map(entries) => {
                for (key, value) in entries {
                    pending.push((path.key(key.text.as_deref().unwrap_or_default()), value));
                }
            }
            YamlValue::List(entries) => {
                for (index, entry) in entries.iter().enumerate() {
                    pending.push((path.index(index), entry));
                }
            }
            // SOPS never encrypts an empty value.
            YamlValue::Scalar { text, .. } if !text.is_empty() && is_secret(text.trim()) => {
                fields.push(path.to_string());
            }
            _ => {}
        }
    }
    fields.sort();
    fields
}
