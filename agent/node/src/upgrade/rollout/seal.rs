//! Seals a rollout record with an HMAC.
//!
//! The key is random and stored in a Secret, so it survives the rotation of any CA. Anyone who can
//! read or write Secrets in `kube-system` already controls the cluster.

use aws_lc_rs::hmac;
use data_encoding::BASE64;
use machine_pki::Secret;
use serde::Deserialize;
use serde_json::json;
use zeroize::Zeroizing;

use crate::kube::{KubeClient, KubeError};

const SECRETS_PATH: &str = "/api/v1/namespaces/kube-system/secrets";
const SECRET_NAME: &str = "machined-rollout-key";

#[derive(Deserialize)]
struct KeySecret {
    data: KeyData,
}

#[derive(Deserialize)]
struct KeyData {
    key: Secret,
}

/// Returns the base64 HMAC of a rollout record's text. The first call in a cluster creates the key.
pub(super) async fn compute_record_hmac(
    client: &KubeClient,
    text: &str,
) -> Result<String, KubeError> {
    let key = match read_key(client).await {
        Err(KubeError::Refused { code: 404, .. }) => {
            create_key(client).await?;
            read_key(client).await?
        }
        key => key?,
    };
    Ok(BASE64.encode(hmac::sign(&key, text.as_bytes()).as_ref()))
}

/// Whether `seal` is the valid HMAC of the rollout record `text`.
pub(super) async fn verify_record_hmac(
    client: &KubeClient,
    text: &str,
    seal: &str,
) -> Result<bool, KubeError> {
    let Ok(tag) = BASE64.decode(seal.as_bytes()) else {
        return Ok(false);
    };
    match read_key(client).await {
        Err(KubeError::Refused { code: 404, .. }) => Ok(false),
        key => Ok(hmac::verify(&key?, text.as_bytes(), &tag).is_ok()),
    }
}

async fn read_key(client: &KubeClient) -> Result<hmac::Key, KubeError> {
    let secret: KeySecret = client.get(&format!("{SECRETS_PATH}/{SECRET_NAME}")).await?;
    let encoded = secret.data.key.expose().as_bytes();
    Ok(hmac::Key::new(hmac::HMAC_SHA256, encoded))
}

async fn create_key(client: &KubeClient) -> Result<(), KubeError> {
    let key = Zeroizing::new(rand::random::<[u8; 32]>());
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": SECRET_NAME },
        "immutable": true,
        "data": { "key": BASE64.encode(&*key) },
    });
    match client.post(SECRETS_PATH, &secret).await {
        // Another control plane machine has just created the key.
        Err(KubeError::Refused { code: 409, .. }) => Ok(()),
        created => created,
    }
}
