//! Renders the API server's config for encrypting Secrets at rest.

use machine_config::EncryptionKeys;
use machine_pki::Secret;
use sha2::{Digest, Sha256};

use super::static_pods::pki_path;
use crate::render::files::RenderedFile;

/// The provider without encryption, which reads Secrets that were written before the cluster had a
/// key.
const IDENTITY_PROVIDER: &str = "  - identity: {}\n";

/// The prefix of a Secret's value in etcd when it is encrypted with this configuration.
pub const ENCRYPTED_ETCD_VALUE_PREFIX: &str = "k8s:enc:secretbox:v1:key1:";

/// Renders the API server's EncryptionConfiguration, or returns `None` if the cluster has no
/// encryption key.
///
/// The first provider encrypts, and all providers are tried for decryption. Every key has the same
/// name, because the name is stored with the data and a machine cannot know which name another
/// machine gave to a key.
#[must_use]
pub fn encryption_config(keys: &EncryptionKeys) -> Option<RenderedFile> {
    keys.all_decryption_keys().next()?;
    let mut text = "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources:
  - secrets
  providers:
"
    .to_owned();
    if keys.key.is_none() {
        text.push_str(IDENTITY_PROVIDER);
    }
    for key in keys.all_decryption_keys() {
        text.push_str(&format!(
            "  - secretbox:\n      keys:\n      - name: key1\n        secret: {}\n",
            key.expose()
        ));
    }
    if keys.key.is_some() {
        text.push_str(IDENTITY_PROVIDER);
    }
    Some(RenderedFile::secret(config_path(keys), Secret::new(text)))
}

/// Returns the path of the encryption config, in a directory that the API server already mounts.
/// The API server reads the file only at startup. During a key rotation each set of keys therefore
/// gets its own path, which changes the manifest and restarts the pod.
fn config_path(keys: &EncryptionKeys) -> String {
    if keys.next.is_none() && keys.previous.is_none() {
        return pki_path("encryption.yaml");
    }
    let mut hash = Sha256::new();
    for key in [&keys.key, &keys.next, &keys.previous] {
        hash.update(key.as_ref().map_or("", |key| key.expose()));
        hash.update("\n");
    }
    let digest = data_encoding::HEXLOWER.encode(&hash.finalize()[..8]);
    pki_path(&format!("encryption-{digest}.yaml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_key_is_listed_first_and_each_key_set_has_its_own_path() {
        let keys = |[key, next, previous]: [&str; 3]| {
            let some = |text: &str| (!text.is_empty()).then(|| Secret::new(text.to_owned()));
            EncryptionKeys {
                key: some(key),
                next: some(next),
                previous: some(previous),
            }
        };
        let mut paths = Vec::new();
        for (configured, expected) in [
            (["A", "", ""], vec!["A", "identity"]),
            (["A", "B", ""], vec!["A", "B", "identity"]),
            (["B", "", "A"], vec!["B", "A", "identity"]),
            // The cluster's first key has been distributed but does not encrypt yet.
            (["", "A", ""], vec!["identity", "A"]),
        ] {
            let file = encryption_config(&keys(configured)).unwrap();
            let lines = file.content.expose().lines().map(str::trim);
            let providers = lines.filter_map(|line| {
                let identity = (line == "- identity: {}").then_some("identity");
                line.strip_prefix("secret: ").or(identity)
            });
            assert_eq!(providers.collect::<Vec<_>>(), expected);
            paths.push(file.path);
        }
        assert_eq!(paths[0], "/etc/kubernetes/pki/encryption.yaml");
        paths.sort();
        paths.dedup();
        assert_eq!(
            paths.len(),
            4,
            "each key set needs its own path, so that the API server pod changes"
        );
        assert_eq!(encryption_config(&EncryptionKeys::default()), None);
    }
}
