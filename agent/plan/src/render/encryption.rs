//! Renders the API server's config for encrypting Secrets at rest.

use machine_config::EncryptionKeys;
use machine_pki::Secret;
use sha2::{Digest, Sha256};

use super::static_pods::pki_path;
use crate::render::files::RenderedFile;

/// The prefix of a Secret's value in etcd when it is encrypted with this configuration.
pub const ENCRYPTED_ETCD_VALUE_PREFIX: &str = "k8s:enc:secretbox:v1:key1:";

/// Renders the API server's EncryptionConfiguration, or returns `None` if the cluster has no
/// encryption key.
#[must_use]
pub fn encryption_config(keys: &EncryptionKeys, during_takeover: bool) -> Option<RenderedFile> {
    keys.all_decryption_keys().next()?;
    let text = keys.api_server_rules(during_takeover).to_yaml();
    let taken_over = (during_takeover || keys.imported.is_some()).then_some(&text);
    let path = config_path(keys, taken_over);
    Some(RenderedFile::secret(path, text))
}

/// Returns the path of the encryption config, in a directory that the API server already mounts.
/// The API server reads the file only at startup. During a key rotation each set of keys therefore
/// gets its own path, which changes the manifest and restarts the pod.
/// `taken_over` is the text of the file if a takeover or imported rules affect it.
fn config_path(keys: &EncryptionKeys, taken_over: Option<&Secret>) -> String {
    if keys.next.is_none() && keys.previous.is_none() && taken_over.is_none() {
        return pki_path("encryption.yaml");
    }
    let mut hash = Sha256::new();
    for key in [&keys.key, &keys.next, &keys.previous] {
        hash.update(key.as_ref().map_or("", |key| key.expose()));
        hash.update("\n");
    }
    hash.update(taken_over.map_or("", Secret::expose));
    let digest = data_encoding::HEXLOWER.encode(&hash.finalize()[..8]);
    pki_path(&format!("encryption-{digest}.yaml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finishing_a_takeover_or_removing_imported_keys_changes_the_path() {
        let document =
            include_bytes!("../../../config/tests/documents/accepted/imported-encryption.yaml");
        let imported = machine_config::parse_and_validate(document)
            .unwrap()
            .secrets
            .unwrap()
            .encryption;
        let own = EncryptionKeys {
            imported: None,
            ..imported.clone()
        };
        let paths = [
            (&imported, true),
            (&imported, false),
            (&own, true),
            (&own, false),
        ]
        .map(|(keys, takeover)| encryption_config(keys, takeover).unwrap().path);
        assert_eq!(std::collections::BTreeSet::from(paths).len(), 4);
    }

    #[test]
    fn active_key_is_listed_first_and_each_key_set_has_its_own_path() {
        let keys = |[key, next, previous]: [&str; 3]| {
            let some = |text: &str| (!text.is_empty()).then(|| Secret::new(text.to_owned()));
            EncryptionKeys {
                key: some(key),
                next: some(next),
                previous: some(previous),
                imported: None,
            }
        };
        let mut paths = Vec::new();
        for (configured, expected) in [
            (["A=", "", ""], vec!["A=", "identity"]),
            (["A=", "B=", ""], vec!["A=", "B=", "identity"]),
            (["B=", "", "A="], vec!["B=", "A=", "identity"]),
            // The cluster's first key has been distributed but does not encrypt yet.
            (["", "A=", ""], vec!["identity", "A="]),
        ] {
            let file = encryption_config(&keys(configured), false).unwrap();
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
        assert_eq!(encryption_config(&EncryptionKeys::default(), false), None);
    }
}
