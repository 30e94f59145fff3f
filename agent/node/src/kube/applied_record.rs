//! The cluster's record of the objects that machines have applied.
//!
//! The record is stored in the cluster so that it is always as old as the objects themselves. It is
//! a Secret because an object's digest would let a reader guess passwords in that object.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use machine_plan::formats::digest::digest;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::render::AppliedDigests;
use serde::Deserialize;
use serde_json::{Value, json};

use super::PatchType;
use super::client::KubeClient;
use super::error::KubeError;
use super::objects::ObjectMeta;

const SECRETS_PATH: &str = "/api/v1/namespaces/kube-system/secrets";
const SECRET_NAME: &str = "machined-applied";

/// The Secret's annotation that names the newest release whose objects were applied.
const RELEASE_ANNOTATION: &str = "machined/release";

#[derive(Deserialize)]
struct RecordSecret {
    #[serde(default)]
    metadata: ObjectMeta,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

/// Returns the kind and name of the record's Secret, for use in error messages.
pub fn secret_kind_and_name() -> Value {
    json!({ "kind": "Secret", "metadata": { "name": SECRET_NAME, "namespace": "kube-system" } })
}

/// The objects that machines have applied to the cluster, and the newest release that applied them.
#[derive(Default)]
pub struct AppliedObjectsRecord {
    /// The applied objects, indexed by object key.
    objects: BTreeMap<String, AppliedDigests>,
    release: Option<OsVersion>,
}

impl AppliedObjectsRecord {
    pub async fn read(client: &KubeClient) -> Result<Self, KubeError> {
        match client
            .get::<RecordSecret>(&format!("{SECRETS_PATH}/{SECRET_NAME}"))
            .await
        {
            Ok(secret) => Ok(Self {
                objects: secret
                    .data
                    .values()
                    .filter_map(|line| decode_entry(line))
                    .collect(),
                release: secret
                    .metadata
                    .annotations
                    .get(RELEASE_ANNOTATION)
                    .and_then(|release| release.parse().ok()),
            }),
            Err(KubeError::Refused { code: 404, .. }) => Ok(Self::default()),
            Err(why) => Err(why),
        }
    }

    /// Whether no machine has recorded an apply in this cluster.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.release.is_none()
    }

    pub fn digests_for_object(&self, key: &str) -> Option<&AppliedDigests> {
        self.objects.get(key)
    }

    /// Whether the recorded objects come from a release newer than `release`. `None` stands for a
    /// release that has not passed its health checks and may be rolled back; any existing record
    /// counts as newer then.
    pub fn was_applied_by_newer_release(&self, release: Option<OsVersion>) -> bool {
        match release {
            Some(release) => self.release.is_some_and(|newest| newest > release),
            None => !self.objects.is_empty(),
        }
    }
}

/// Decodes one entry of the record: the object key, the config digest and the object digest,
/// separated by spaces.
fn decode_entry(encoded: &str) -> Option<(String, AppliedDigests)> {
    let line = String::from_utf8(BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
    let mut words = line.rsplitn(3, ' ');
    let (object, config) = (words.next()?.to_owned(), words.next()?.to_owned());
    Some((
        words.next()?.to_owned(),
        AppliedDigests {
            config_digest: config,
            object_digest: object,
        },
    ))
}

fn encode_entry(key: &str, digests: &AppliedDigests) -> String {
    BASE64.encode(format!("{key} {} {}", digests.config_digest, digests.object_digest).as_bytes())
}

/// Adds entries to the record, or removes those whose value is `None`. Other entries are left
/// unchanged.
pub async fn update_record(
    client: &KubeClient,
    changes: &[(String, Option<AppliedDigests>)],
    release: Option<OsVersion>,
) -> Result<(), KubeError> {
    if changes.is_empty() && release.is_none() {
        return Ok(());
    }
    // Use a digest as the data key, because an object's name may contain characters that a Secret's
    // keys cannot.
    let entry = |(key, applied): &(String, Option<AppliedDigests>)| {
        let line = applied.as_ref().map(|digests| encode_entry(key, digests));
        (digest(key.as_bytes())[..32].to_owned(), Value::from(line))
    };
    let data: serde_json::Map<_, _> = changes.iter().map(entry).collect();
    let mut patch = json!({ "data": data });
    if let Some(release) = release {
        patch["metadata"]["annotations"][RELEASE_ANNOTATION] = release.to_string().into();
    }
    match client
        .patch(
            &format!("{SECRETS_PATH}/{SECRET_NAME}"),
            PatchType::Merge,
            &patch,
        )
        .await
    {
        Err(KubeError::Refused { code: 404, .. }) => {}
        done => return done,
    }
    if release.is_none() && changes.iter().all(|(_, applied)| applied.is_none()) {
        return Ok(());
    }
    let text = "Records the manifests that machined has applied. Machines apply them again only when their config changes.";
    let mut secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": SECRET_NAME, "annotations": { "kubernetes.io/description": text } },
        "data": data,
    });
    if let Some(release) = release {
        secret["metadata"]["annotations"][RELEASE_ANNOTATION] = release.to_string().into();
    }
    client.post(SECRETS_PATH, &secret).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applied_object_record_round_trips_and_damaged_lines_are_ignored() {
        let (key, now) = (
            "v1 ConfigMap a/b",
            AppliedDigests {
                config_digest: "c".to_owned(),
                object_digest: "d".to_owned(),
            },
        );
        assert_eq!(
            decode_entry(&encode_entry(key, &now)),
            Some((key.to_owned(), now))
        );
        for damaged in [
            "",
            "v1 ConfigMap a/b c d",
            &BASE64.encode(b"a b"),
            &BASE64.encode(&[255; 9]),
        ] {
            assert_eq!(decode_entry(damaged), None, "{damaged}");
        }
    }
}
