//! A rollout's record: a ConfigMap, since every topology of etcd has an API server. It changes only from the revision that was read.

use std::collections::BTreeMap;

use machine_plan::rollout::Rollout;
use serde::Deserialize;
use serde_json::json;

use super::seal;
use crate::kube::{Error, KubeClient, Metadata, Patch};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "machined-rollout";
const KEY: &str = "rollout.json";
/// Older agents ignore this key, and leave an outdated seal when they change the record.
const SEAL: &str = "seal";

/// Why it was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// Somebody else was first.
    #[error("the rollout has changed meanwhile")]
    Changed,
    /// It is left as it is.
    #[error(
        "cannot read the ConfigMap kube-system/{NAME}: {0}; without it there is no rollout: kubectl -n kube-system delete configmap {NAME}"
    )]
    Unreadable(String),
    /// No answer, or another one.
    #[error("cannot ask the API server about the rollout: {0}")]
    Api(#[from] Error),
}

/// A record as it was read.
#[derive(Debug, Clone)]
pub struct Stored {
    /// What it says.
    pub rollout: Rollout,
    /// Its resourceVersion.
    pub revision: String,
    /// Whether the rollout is open and its record has a valid seal.
    pub sealed: bool,
}

#[derive(Deserialize)]
struct ConfigMap {
    metadata: Metadata,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

/// The cluster's last rollout, if there was one.
pub async fn read(client: &KubeClient) -> Result<Option<Stored>, RecordError> {
    let found = match client
        .get::<ConfigMap>(&format!("{CONFIG_MAPS}/{NAME}"))
        .await
    {
        Err(Error::Refused { code: 404, .. }) => return Ok(None),
        found => found?,
    };
    let text = found.data.get(KEY).map_or("", String::as_str);
    let rollout = Rollout::read(text).map_err(RecordError::Unreadable)?;
    let sealed = match found.data.get(SEAL) {
        Some(found) if rollout.is_open() => seal::verify(client, text, found).await?,
        _ => false,
    };
    Ok(Some(Stored {
        rollout,
        sealed,
        revision: found.metadata.resource_version.unwrap_or_default(),
    }))
}

/// Seals the record and stores it in place of that revision, or as a new record.
pub async fn write(
    client: &KubeClient,
    rollout: &Rollout,
    revision: Option<&str>,
) -> Result<(), RecordError> {
    store(client, rollout, revision, true).await
}

/// Replaces a record that was not checked. The new record is sealed only if `before` was, so that
/// pausing or resuming a forged rollout does not make it valid.
pub async fn update(
    client: &KubeClient,
    rollout: &Rollout,
    before: &Stored,
) -> Result<(), RecordError> {
    store(client, rollout, Some(&before.revision), before.sealed).await
}

async fn store(
    client: &KubeClient,
    rollout: &Rollout,
    revision: Option<&str>,
    sealed: bool,
) -> Result<(), RecordError> {
    let text = serde_json::to_string(rollout).map_err(|e| Error::Unreadable(e.to_string()))?;
    let seal = if sealed {
        Some(seal::seal(client, &text).await?)
    } else {
        None
    };
    let object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": NAME, "resourceVersion": revision },
        "data": { KEY: text, SEAL: seal },
    });
    let written = match revision {
        None => client.post(CONFIG_MAPS, &object).await,
        Some(_) => {
            client
                .patch(&format!("{CONFIG_MAPS}/{NAME}"), Patch::Merge, &object)
                .await
        }
    };
    match written {
        Err(Error::Refused {
            code: 404 | 409, ..
        }) => Err(RecordError::Changed),
        written => Ok(written?),
    }
}
