//! Stores a rendered chart in the control planes' configs.
//!
//! Machines redact the manifests that contain Secrets, so a later run cannot read the generated
//! values from those manifests. Each chart therefore also has an encrypted copy in a YAML comment.
//! The serialized field names are a stored format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};

use data_encoding::BASE64;
use machine_config::cluster_file::CHART_RECORD_PREFIX;
use machine_pki::{REDACTED, Secret};
use machine_plan::formats::digest::digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::generated::GeneratedField;
use super::objects;

/// The passphrase is a 256-bit key, which needs no stretching.
const SCRYPT_WORK_FACTOR: u8 = 2;

/// A rendered chart and its encrypted form.
pub(crate) struct Chart {
    pub(crate) record: SealedRecord,
    pub(crate) content: ChartContent,
}

/// A chart's record, as a machine returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SealedRecord {
    pub(crate) name: String,
    /// Counts the changes, so that a run after an interruption finds the newest record.
    pub(crate) serial: u64,
    /// Whether the chart was applied with `state: released`.
    pub(crate) released: bool,
    pub(crate) ciphertext: String,
}

/// A rendered chart. The type has no `Debug`, because the objects contain secrets.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChartContent {
    pub(super) namespace: String,
    pub(super) objects: Vec<ChartObject>,
    /// The upgrade hooks that Helm would run, but that are not applied.
    pub(crate) skipped_hooks: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ChartObject {
    /// The kind, namespace and name that the chart gives the object.
    pub(super) id: String,
    pub(super) body: Value,
    /// The fields with random values, by path.
    pub(super) generated: BTreeMap<String, GeneratedField>,
    /// The paths of the fields that depend on encrypted values.
    pub(super) hidden: BTreeSet<String>,
}

/// The key that encrypts a cluster's records.
pub(crate) struct RecordKey(Secret);

impl RecordKey {
    /// Derives the key from a cluster secret that no rotation changes.
    pub(crate) fn derive(secret: &Secret) -> Self {
        Self(Secret::new(digest(
            format!("machined chart record\n{}", secret.expose()).as_bytes(),
        )))
    }

    /// Returns a short digest from which nobody without the key can guess the value.
    pub(super) fn short_digest(&self, value: &Value) -> String {
        digest(format!("{}\n{value}", self.0.expose()).as_bytes())[..8].to_owned()
    }

    /// Encrypts a record. The returned content is exactly what a later run decrypts.
    pub(super) fn seal(
        &self,
        name: &str,
        serial: u64,
        released: bool,
        content: &ChartContent,
    ) -> Option<Chart> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(&serde_json::to_vec(content).ok()?).ok()?;
        let mut recipient = age::scrypt::Recipient::new(self.0.expose().to_owned().into());
        recipient.set_work_factor(SCRYPT_WORK_FACTOR);
        let ciphertext = BASE64.encode(&age::encrypt(&recipient, &encoder.finish().ok()?).ok()?);
        self.open(&SealedRecord {
            name: name.to_owned(),
            serial,
            released,
            ciphertext,
        })
    }

    /// Returns `None` if the record is damaged or was encrypted with another key.
    pub(crate) fn open(&self, record: &SealedRecord) -> Option<Chart> {
        let mut identity = age::scrypt::Identity::new(self.0.expose().to_owned().into());
        identity.set_max_work_factor(SCRYPT_WORK_FACTOR);
        let compressed = age::decrypt(
            &identity,
            &BASE64.decode(record.ciphertext.as_bytes()).ok()?,
        )
        .ok()?;
        let mut text = Vec::new();
        flate2::read::GzDecoder::new(compressed.as_slice())
            .read_to_end(&mut text)
            .ok()?;
        Some(Chart {
            record: record.clone(),
            content: serde_json::from_slice(&text).ok()?,
        })
    }
}

impl SealedRecord {
    /// Returns the records in a machine's config.
    pub(crate) fn all_in(config: &str) -> Vec<Self> {
        if !config.contains(CHART_RECORD_PREFIX) {
            return Vec::new();
        }
        let config = machine_config::syntax::machine_config_as_json(config).unwrap_or_default();
        let manifests = config["cluster"]["extraManifests"]
            .as_array()
            .into_iter()
            .flatten();
        manifests
            .filter_map(|manifest| Self::parse(manifest.as_str()?))
            .collect()
    }

    fn parse(manifest: &str) -> Option<Self> {
        let mut words = manifest
            .strip_prefix(CHART_RECORD_PREFIX)?
            .split_whitespace();
        Some(Self {
            name: words.next()?.to_owned(),
            serial: words.next()?.parse().ok()?,
            released: words.next()? == "released",
            ciphertext: words.next()?.to_owned(),
        })
    }
}

/// Returns the manifests for `cluster.extraManifests`. The namespaces come first, so that a chart's
/// or the user's own definition of a namespace replaces the bare one.
pub(crate) fn manifests(charts: &[&Chart]) -> Vec<Secret> {
    let records = charts.iter().map(|chart| chart.record_manifest());
    records
        .chain(charts.iter().map(|chart| chart.objects_manifest()))
        .map(Secret::new)
        .collect()
}

impl Chart {
    pub(crate) fn has_generated_values(&self) -> bool {
        self.content
            .objects
            .iter()
            .any(|object| !object.generated.is_empty())
    }

    fn record_manifest(&self) -> String {
        let SealedRecord {
            name,
            serial,
            released,
            ciphertext,
        } = &self.record;
        let state = if *released { "released" } else { "present" };
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": self.content.namespace } });
        format!("{CHART_RECORD_PREFIX}{name} {serial} {state} {ciphertext}\n{namespace}\n")
    }

    /// Writes JSON, which takes much less of the config's size limit than indented YAML.
    fn objects_manifest(&self) -> String {
        let (name, namespace) = (&self.record.name, &self.content.namespace);
        let mut bodies: Vec<_> = self
            .content
            .objects
            .iter()
            .map(|object| object.body.clone())
            .collect();
        for body in &mut bodies {
            objects::mark_ownership(body, name, namespace, self.record.released);
        }
        let is_confidential = self.has_generated_values()
            || self
                .content
                .objects
                .iter()
                .any(|object| !object.hidden.is_empty());
        // Machines redact a manifest only if it has a Secret.
        if is_confidential && bodies.iter().all(|body| body["kind"] != "Secret") {
            let metadata =
                json!({ "name": format!("machined-chart-{name}"), "namespace": namespace });
            bodies.push(json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque" }));
        }
        let documents: Vec<_> = bodies.iter().map(|body| format!("{body}\n")).collect();
        // Machines refuse a config that contains the placeholder literally.
        documents
            .join("---\n")
            .replace(REDACTED, &REDACTED.replace('<', "\\u003c"))
    }
}
