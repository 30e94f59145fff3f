//! Prevents the removal of an encryption key that Kubernetes Secrets are still encrypted with.

use machine_config::Bundle;
use tonic::Status;

use crate::api::{NodeControl, convert};

/// The maximum number of Secrets named in the error message.
const NAMED: usize = 3;

const HINT: &str =
    "re-encrypt all Secrets with kubectl get secrets -A -o json | kubectl replace -f - and then retry";

/// Rejects a config that removes an encryption key while any Secret can be decrypted only with that
/// key.
pub(super) async fn no_key_that_is_needed(
    old: Option<&Bundle>,
    new: &Bundle,
    control: &dyn NodeControl,
) -> Result<(), Status> {
    let secrets = |bundle: &'_ Bundle| bundle.secrets.as_ref().map(|s| s.encryption.clone());
    let (Some(had), Some(has)) = (old.and_then(secrets), secrets(new)) else {
        return Ok(());
    };
    let goes = had.all().any(|key| has.all().all(|own| own != key));
    if !goes || !has.read_what_is_written_with(&had) {
        return Ok(());
    }
    let lost = control.secrets_unread_by(has).await;
    let message = match lost.as_deref() {
        Ok([]) => return Ok(()),
        Ok(lost) => {
            let named = lost[..lost.len().min(NAMED)].join(", ");
            let more = match lost.len() - lost.len().min(NAMED) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            format!("cannot remove an encryption key that these Secrets are still encrypted with: {named}{more}")
        }
        Err(why) => {
            let message = format!(
                "cannot check whether Secrets are still encrypted with the key that would be removed: {why}"
            );
            return Err(convert::conflict(
                "previousEncryptionKey",
                message,
                "keep the key until etcd responds",
            ));
        }
    };
    Err(convert::conflict("previousEncryptionKey", message, HINT))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use machine_config::generate::with_encryption;
    use machine_pki::Secret;
    use machined_proto::v1;

    use super::super::{apply, asked_before};
    use crate::api::fixture::{FakeNodeControl, cluster, configured};

    #[tokio::test]
    async fn a_key_stays_until_no_secret_needs_it() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = configured(directory.path());
        let text = Secret::new(cluster().control_plane.clone());
        let read = machine_config::read(text.expose().as_bytes()).unwrap();
        let old = read.secrets.unwrap().encryption;
        let control = FakeNodeControl::default();
        let give = async |keys| {
            let document = with_encryption(&text, keys).expose().as_bytes().to_vec();
            let request = v1::ApplyConfigRequest {
                document,
                ..Default::default()
            };
            let given = apply(&Arc::clone(&ledger), request, "alice".to_owned(), &control).await;
            given.map(|given| given.response.generation)
        };
        let learns = old.following().unwrap().1;
        let uses = learns.following().unwrap().1;
        let forgets = uses.following().unwrap().1;
        assert_eq!(give(&learns).await.unwrap(), 2);
        assert_eq!(give(&uses).await.unwrap(), 3);

        *control.sealed.lock().unwrap() = old.key.clone();
        let refused = give(&forgets).await.unwrap_err();
        assert!(refused.message().contains("default/old"), "{refused}");
        *control.sealed.lock().unwrap() = uses.key.clone();
        assert_eq!(give(&forgets).await.unwrap(), 4);
        // A rollback goes through the same check. Generation 2 already has the new key, so rolling
        // back to it is allowed.
        assert!(asked_before(&ledger, 2, &control).await.is_ok());
    }
}
