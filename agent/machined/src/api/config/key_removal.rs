//! Prevents the removal of an encryption key that Kubernetes Secrets are still encrypted with.

use machine_config::ConfigBundle;
use tonic::Status;

use crate::api::{NodeControl, convert};

/// The maximum number of Secrets named in the error message.
const MAX_SECRETS_NAMED: usize = 3;

/// Rejects a config that removes an encryption key while any Secret can be decrypted only with that
/// key.
pub(super) async fn check_encryption_key_removal(
    old: Option<&ConfigBundle>,
    new: &ConfigBundle,
    control: &dyn NodeControl,
) -> Result<(), Status> {
    let secrets = |bundle: &'_ ConfigBundle| bundle.secrets.as_ref().map(|s| s.encryption.clone());
    let (Some(old_keys), Some(new_keys)) = (old.and_then(secrets), secrets(new)) else {
        return Ok(());
    };
    let [old_rules, new_rules] = [&old_keys, &new_keys].map(|keys| keys.api_server_rules(false));
    let removes_key = !old_rules.keys_removed_in(&new_rules).is_empty();
    if !removes_key || !new_keys.can_decrypt_writes_of(&old_keys) {
        return Ok(());
    }
    let field = if old_keys.imported == new_keys.imported {
        "previousEncryptionKey"
    } else {
        "importedEncryption"
    };
    let objects = old_keys
        .other_resources()
        .next()
        .map_or("Secrets", |_| "objects");
    let hint = if old.is_some_and(|old| old.config.takeover().is_some()) {
        "keep all encryption keys until the takeover is finished".to_owned()
    } else {
        format!(
            "re-encrypt all {objects} with {} and then retry",
            old_keys.rewrite_command()
        )
    };
    let unreadable = control.secrets_unreadable_with(new_keys).await;
    let message = match unreadable.as_deref() {
        Ok([]) => return Ok(()),
        Ok(unreadable) => {
            let named = unreadable[..unreadable.len().min(MAX_SECRETS_NAMED)].join(", ");
            let more = match unreadable.len() - unreadable.len().min(MAX_SECRETS_NAMED) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!(
                "cannot remove an encryption key that these {objects} are still encrypted with: {named}{more}"
            )
        }
        Err(why) => {
            let message = format!(
                "cannot check whether Secrets are still encrypted with the key that would be removed: {why}"
            );
            return Err(convert::config_field_conflict_status(
                field,
                message,
                "keep the previous Secret encryption key in the config until etcd responds",
            ));
        }
    };
    Err(convert::config_field_conflict_status(field, message, &hint))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use machine_config::generate::replace_encryption_keys_in_yaml;
    use machine_node::extensions::ExtensionStore;
    use machine_pki::Secret;
    use machined_proto::v1;

    use super::super::{check_config_rollback_and_probe_peers, validate_and_store_config};
    use crate::api::fixture::{FakeNodeControl, cluster, configured};

    #[tokio::test]
    async fn encryption_key_cannot_be_removed_while_a_secret_uses_it() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = configured(directory.path());
        let text = Secret::new(cluster().control_plane.clone());
        let read = machine_config::parse_and_validate(text.expose().as_bytes()).unwrap();
        let old = read.secrets.unwrap().encryption;
        let control = FakeNodeControl::default();
        let extensions = ExtensionStore::new(directory.path(), directory.path());
        let apply_keys = async |keys| {
            let document = replace_encryption_keys_in_yaml(&text, keys)
                .expose()
                .as_bytes()
                .to_vec();
            let request = v1::ApplyConfigRequest {
                document,
                ..Default::default()
            };
            let outcome = validate_and_store_config(
                &Arc::clone(&ledger),
                request,
                "alice".to_owned(),
                &control,
                &extensions,
            )
            .await;
            outcome.map(|outcome| outcome.response.generation)
        };
        let new_key_added = old.next_rotation_step().unwrap().1;
        let new_key_active = new_key_added.next_rotation_step().unwrap().1;
        let old_key_removed = new_key_active.next_rotation_step().unwrap().1;
        assert_eq!(apply_keys(&new_key_added).await.unwrap(), 2);
        assert_eq!(apply_keys(&new_key_active).await.unwrap(), 3);

        *control.secret_encrypted_with.lock().unwrap() = old.key.clone();
        let refused = apply_keys(&old_key_removed).await.unwrap_err();
        assert!(refused.message().contains("default/old"), "{refused}");
        *control.secret_encrypted_with.lock().unwrap() = new_key_active.key.clone();
        assert_eq!(apply_keys(&old_key_removed).await.unwrap(), 4);
        // A rollback goes through the same check. Generation 2 already has the new key, so rolling
        // back to it is allowed.
        assert!(
            check_config_rollback_and_probe_peers(&ledger, 2, &control, &extensions)
                .await
                .is_ok()
        );
    }
}
