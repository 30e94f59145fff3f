//! The cluster's record of the objects that machines have applied.
//!
//! The record is stored in the cluster so that it is always as old as the objects themselves. It is
//! a Secret because an object's digest would let a reader guess passwords in that object.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use machine_plan::digest::digest;
use machine_plan::release::Version;
use machine_plan::render::Applied;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Patch;
use super::client::KubeClient;
use super::error::Error;
use super::objects::Metadata;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const NAME: &str = "machined-applied";

/// The Secret's annotation that names the newest release whose objects were applied.
const RELEASE: &str = "machined/release";

#[derive(Deserialize)]
struct Memory {
    #[serde(default)]
    metadata: Metadata,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

/// Returns the kind and name of the record's Secret, for use in error messages.
pub fn object() -> Value {
    json!({ "kind": "Secret", "metadata": { "name": NAME, "namespace": "kube-system" } })
}

/// The objects that machines have applied to the cluster, and the newest release that applied them.
#[derive(Default)]
pub struct Remembered {
    /// The applied objects, indexed by object key.
    objects: BTreeMap<String, Applied>,
    release: Option<Version>,
}

impl Remembered {
    pub async fn read(client: &KubeClient) -> Result<Self, Error> {
        match client.get::<Memory>(&format!("{SECRETS}/{NAME}")).await {
            Ok(memory) => Ok(Self {
                objects: memory
                    .data
                    .values()
                    .filter_map(|line| entry(line))
                    .collect(),
                release: memory
                    .metadata
                    .annotations
                    .get(RELEASE)
                    .and_then(|release| release.parse().ok()),
            }),
            Err(Error::Refused { code: 404, .. }) => Ok(Self::default()),
            Err(why) => Err(why),
        }
    }

    pub fn get(&self, key: &str) -> Option<&Applied> {
        self.objects.get(key)
    }

    /// Whether the recorded objects come from a release newer than `release`. `None` stands for a
    /// release that has not passed its health checks and may be rolled back; any existing record
    /// counts as newer then.
    pub fn is_newer_than(&self, release: Option<Version>) -> bool {
        match release {
            Some(release) => self.release.is_some_and(|newest| newest > release),
            None => !self.objects.is_empty(),
        }
    }
}

/// Decodes one entry of the record: the object key and two more values, separated by spaces.
fn entry(encoded: &str) -> Option<(String, Applied)> {
    let line = String::from_utf8(BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
    let mut words = line.rsplitn(3, ' ');
    let (object, said) = (words.next()?.to_owned(), words.next()?.to_owned());
    Some((words.next()?.to_owned(), Applied { said, object }))
}

fn line(key: &str, now: &Applied) -> String {
    BASE64.encode(format!("{key} {} {}", now.said, now.object).as_bytes())
}

/// Adds entries to the record, or removes those whose value is `None`. Other entries are left
/// unchanged.
pub async fn remember(
    client: &KubeClient,
    changes: &[(String, Option<Applied>)],
    release: Option<Version>,
) -> Result<(), Error> {
    if changes.is_empty() && release.is_none() {
        return Ok(());
    }
    // Use a digest as the data key, because an object's name may contain characters that a Secret's
    // keys cannot.
    let entry = |(key, applied): &(String, Option<Applied>)| {
        let line = applied.as_ref().map(|now| line(key, now));
        (digest(key.as_bytes())[..32].to_owned(), Value::from(line))
    };
    let data: serde_json::Map<_, _> = changes.iter().map(entry).collect();
    let mut patch = json!({ "data": data });
    if let Some(release) = release {
        patch["metadata"]["annotations"][RELEASE] = release.to_string().into();
    }
    match client
        .patch(&format!("{SECRETS}/{NAME}"), Patch::Merge, &patch)
        .await
    {
        Err(Error::Refused { code: 404, .. }) => {}
        done => return done,
    }
    if release.is_none() && changes.iter().all(|(_, applied)| applied.is_none()) {
        return Ok(());
    }
    let text = "What machines have applied, which they do so anew only when their config says another thing.";
    let mut first = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": NAME, "annotations": { "kubernetes.io/description": text } },
        "data": data,
    });
    if let Some(release) = release {
        first["metadata"]["annotations"][RELEASE] = release.to_string().into();
    }
    client.post(SECRETS, &first).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_read_as_it_was_written() {
        let (key, now) = (
            "v1 ConfigMap a/b",
            Applied {
                said: "c".to_owned(),
                object: "d".to_owned(),
            },
        );
        assert_eq!(entry(&line(key, &now)), Some((key.to_owned(), now)));
        for damaged in [
            "",
            "v1 ConfigMap a/b c d",
            &BASE64.encode(b"a b"),
            &BASE64.encode(&[255; 9]),
        ] {
            assert_eq!(entry(damaged), None, "{damaged}");
        }
    }
}
