//! Detects a secrets file from before the cluster's last key rotation.

use machine_config::{ClusterSecrets, RotationScope, SigningKeyKind};
use machine_plan::pki::key_rotation::RotationPass;
use machined_proto::v1::{GetKeyRotationRequest, KeyRotationStatus};

use crate::client::connection::ApiConnection;
use crate::failure::Failure;

/// Returns a scope in which the machine has replaced the keys of `secrets`.
pub(super) async fn query(
    link: &ApiConnection,
    secrets: &ClusterSecrets,
) -> Result<Option<RotationScope>, Failure> {
    let mut client = link.key_rotation_client();
    let call = client.get_key_rotation(GetKeyRotationRequest {});
    let scopes = match link.await_response("key rotation status", call).await {
        Err(failure) if failure.unimplemented => return Ok(None),
        response => response?.scopes,
    };
    let mut known = Vec::new();
    for key in SigningKeyKind::ALL
        .into_iter()
        .filter_map(|kind| secrets.signing_key(kind))
    {
        known.push(key.fingerprint());
        // A machine that has missed a rotation does not make the file outdated.
        known.extend(key.history.retired);
    }
    Ok(scopes
        .iter()
        .find_map(|status| outdated_scope(status, &known)))
}

/// Before the forget pass, the secrets file is expected to lack the machine's newest keys.
fn outdated_scope(status: &KeyRotationStatus, known: &[String]) -> Option<RotationScope> {
    let is_outdated = status.pass == RotationPass::Forget.as_str()
        && status.fingerprints.iter().any(|key| !known.contains(key));
    RotationScope::parse(&status.scope).filter(|_| is_outdated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_keys_are_outdated_only_from_the_forget_pass() {
        for pass in RotationPass::ALL {
            let status = KeyRotationStatus {
                scope: "kubernetes".to_owned(),
                fingerprints: vec!["new".to_owned()],
                pass: pass.as_str().to_owned(),
                ..KeyRotationStatus::default()
            };
            assert_eq!(outdated_scope(&status, &["new".to_owned()]), None);
            assert_eq!(
                outdated_scope(&status, &["old".to_owned()]).is_some(),
                pass == RotationPass::Forget
            );
        }
    }
}
