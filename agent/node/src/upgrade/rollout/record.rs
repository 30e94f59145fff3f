//! Reads and writes the rollout record. It is stored in a ConfigMap, because every etcd topology
//! has an API server. A write succeeds only if the record is still at the revision that was read.

use std::collections::BTreeMap;

use machine_plan::rollout::{ParseRolloutError, Rollout};
use serde::Deserialize;
use serde_json::json;

use super::seal;
use crate::kube::{KubeClient, KubeError, ObjectMeta, PatchType};

const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "machined-rollout";
const RECORD_KEY: &str = "rollout.json";
/// The ConfigMap key of the record's seal. Older agents ignore this key, and leave an outdated seal
/// when they change the record.
const SEAL_KEY: &str = "seal";

/// An error from reading or writing the rollout record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// Another writer changed the record after it was read.
    #[error("cannot update the rollout's ConfigMap: another writer changed it after it was read")]
    Changed,
    /// The record cannot be parsed. It is left unchanged.
    #[error(
        "cannot parse ConfigMap kube-system/{NAME}: {0}; to discard the rollout, run: kubectl -n kube-system delete configmap {NAME}"
    )]
    Unreadable(ParseRolloutError),
    /// The API request failed or returned an unexpected response.
    #[error("cannot access the rollout record through the API server: {0}")]
    Api(#[from] KubeError),
}

/// A rollout record as read from its ConfigMap.
#[derive(Debug, Clone)]
pub struct StoredRollout {
    /// The parsed rollout record.
    pub rollout: Rollout,
    /// The ConfigMap's `resourceVersion`.
    pub revision: String,
    /// Whether the rollout is open and its record has a valid seal.
    pub sealed: bool,
}

#[derive(Deserialize)]
struct ConfigMap {
    metadata: ObjectMeta,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

/// Reads the record of the cluster's most recent rollout. Returns `None` if there is no record.
pub async fn read_rollout_record(
    client: &KubeClient,
) -> Result<Option<StoredRollout>, RecordError> {
    let found = match client
        .get::<ConfigMap>(&format!("{CONFIG_MAPS_PATH}/{NAME}"))
        .await
    {
        Err(KubeError::Refused { code: 404, .. }) => return Ok(None),
        found => found?,
    };
    let text = found.data.get(RECORD_KEY).map_or("", String::as_str);
    let rollout = Rollout::from_json(text).map_err(RecordError::Unreadable)?;
    let sealed = match found.data.get(SEAL_KEY) {
        Some(found) if rollout.needs_leader() => {
            seal::verify_record_hmac(client, text, found).await?
        }
        _ => false,
    };
    Ok(Some(StoredRollout {
        rollout,
        sealed,
        revision: found.metadata.resource_version.unwrap_or_default(),
    }))
}

/// Seals and stores the record. Replaces `revision` if given, and otherwise creates a new record.
pub async fn sign_and_write_record(
    client: &KubeClient,
    rollout: &Rollout,
    revision: Option<&str>,
) -> Result<(), RecordError> {
    store(client, rollout, revision, true).await
}

/// Replaces a record whose contents the caller has not verified. The new record is sealed only if
/// `before` was, so that pausing or resuming a forged rollout does not make it valid.
pub async fn update_unverified_record(
    client: &KubeClient,
    rollout: &Rollout,
    before: &StoredRollout,
) -> Result<(), RecordError> {
    store(client, rollout, Some(&before.revision), before.sealed).await
}

async fn store(
    client: &KubeClient,
    rollout: &Rollout,
    revision: Option<&str>,
    sealed: bool,
) -> Result<(), RecordError> {
    let text = serde_json::to_string(rollout).map_err(|e| KubeError::Unreadable(e.to_string()))?;
    let seal = if sealed {
        Some(seal::compute_record_hmac(client, &text).await?)
    } else {
        None
    };
    let object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": NAME, "resourceVersion": revision },
        "data": { RECORD_KEY: text, SEAL_KEY: seal },
    });
    let written = match revision {
        None => client.post(CONFIG_MAPS_PATH, &object).await,
        Some(_) => {
            client
                .patch(
                    &format!("{CONFIG_MAPS_PATH}/{NAME}"),
                    PatchType::Merge,
                    &object,
                )
                .await
        }
    };
    match written {
        Err(KubeError::Refused {
            code: 404 | 409, ..
        }) => Err(RecordError::Changed),
        written => Ok(written?),
    }
}
