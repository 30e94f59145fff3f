//! Guards the encryption keys of a cluster that is being taken over, or that was taken over.

use machine_config::EncryptionKeys;

use super::{ConfigConflict, conflict};

const FIELD: &str = "importedEncryption";

/// Refuses a change after which one API server could not read what another writes. Each set of
/// keys comes with whether its config has `cluster.takeover`. A scan of etcd separately protects
/// the data that was written earlier.
pub(super) fn check(
    (old, was_takeover): (&EncryptionKeys, bool),
    (new, is_takeover): (&EncryptionKeys, bool),
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    if (was_takeover || is_takeover) && !old.all_decryption_keys().eq(new.all_decryption_keys()) {
        let message = "cannot rotate the encryption key while cluster.takeover is set";
        let hint = "undo the step with machinectl rotate encryption-key --back, and finish the takeover first";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if old.imported == new.imported {
        return Ok(());
    }
    let (old, new) = (
        old.api_server_rules(was_takeover),
        new.api_server_rules(is_takeover),
    );
    // The scan of etcd distinguishes only Secrets and other resources.
    let escapes_scan = old
        .keys_removed_in(&new)
        .into_iter()
        .any(|(resource, key)| {
            resource != "secrets" && new.keys_for_other_resources().any(|kept| kept == key)
        });
    if escapes_scan || !new.can_read_writes_of(&old) {
        let message = "cannot remove this key or resource: data in etcd may be encrypted with it, and would become unreadable";
        let hint = "restore importedEncryption; after the takeover, machinectl rotate encryption-key retires the imported keys";
        return Err(conflict(FIELD, message.into(), hint));
    }
    // During a takeover, the config must be able to follow the old API servers.
    if !old.can_read_writes_of(&new) && (try_mode || !is_takeover) {
        let message = "cannot start encrypting with these rules: API servers with the current config could not read the data";
        let hint = "first give every control plane a config that lists the resource with its \
                    current provider first, which is identity for an unencrypted resource";
        return Err(conflict(FIELD, message.into(), hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_keys_are_retired_only_by_a_rotation_after_the_takeover() {
        let document =
            include_bytes!("../../../../config/tests/documents/accepted/imported-encryption.yaml");
        let mut keys = machine_config::parse_and_validate(document)
            .unwrap()
            .secrets
            .unwrap()
            .encryption;
        assert_eq!(check((&keys, true), (&keys, false), true), Ok(()));
        let dropped = EncryptionKeys {
            imported: None,
            ..keys.clone()
        };
        for takeover in [true, false] {
            let refused = check((&keys, takeover), (&dropped, takeover), false);
            assert_eq!(refused.unwrap_err().field, FIELD);
            let added = check((&dropped, takeover), (&keys, takeover), false);
            assert_eq!(added.is_ok(), takeover);
        }
        for _ in 0..3 {
            let next = keys.next_rotation_step().unwrap().1;
            assert!(check((&keys, true), (&next, false), false).is_err());
            assert_eq!(check((&keys, false), (&next, false), false), Ok(()));
            keys = next;
        }
    }
}
