//! Stores a rendered chart in the control planes' configs.
//!
//! Machines redact the manifests that contain Secrets, so a later run cannot read the generated
//! values from those manifests. Each chart therefore also has a compressed copy in a YAML comment.
//! Older agents do not redact the record, so a config must pass through [`redact`] before display.
//! The serialized field names are a stored format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};

use data_encoding::BASE64;
use machine_cluster::chart_record::ChartRecord;
use machine_config::chart_records::{CHART_PAYLOAD_MARKER, CHART_RECORD_PREFIX};
use machine_pki::{REDACTED, Secret};
use machined_proto::v1::GetConfigRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::generated::GeneratedField;
use super::objects;

pub(crate) use machine_config::chart_records::redact_chart_records as redact;

/// A rendered chart and its stored form.
pub(crate) struct Chart {
    pub(crate) record: ChartRecord,
    pub(crate) content: ChartContent,
}

/// A rendered chart. The type has no `Debug`, because the objects contain secrets.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChartContent {
    pub(super) namespace: String,
    pub(super) objects: Vec<ChartObject>,
    /// The upgrade hooks that Helm would run, but that are not applied.
    pub(crate) skipped_hooks: Vec<String>,
    /// Prevents guessing a confidential value from the digest in a hook Job's name.
    pub(super) hook_salt: Option<String>,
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

/// Returns a request for a config with its records. An older agent always returns the records.
pub(crate) fn config_request(generation: u64) -> tonic::Request<GetConfigRequest> {
    let mut request = tonic::Request::new(GetConfigRequest { generation });
    let value = tonic::metadata::MetadataValue::from_static("true");
    request
        .metadata_mut()
        .insert(machined_proto::CHART_RECORDS_KEY, value);
    request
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
    /// Returns `None` if the record is damaged.
    pub(crate) fn decode(record: &ChartRecord) -> Option<Self> {
        let compressed = BASE64.decode(record.payload.expose().as_bytes()).ok()?;
        let mut text = Vec::new();
        flate2::read::GzDecoder::new(compressed.as_slice())
            .read_to_end(&mut text)
            .ok()?;
        Some(Self {
            record: record.clone(),
            content: serde_json::from_slice(&text).ok()?,
        })
    }

    /// Returns a warning for each part of the chart that does not behave as under Helm.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let hooks = self.content.skipped_hooks.iter();
        hooks
            .map(|hook| format!("the upgrade hook {hook} is not applied"))
            .chain(objects::revision_job_warnings(&self.content))
            .chain(super::generated::opaque_field_warnings(&self.content))
            .map(|text| format!("chart {}: {text}", self.record.name))
            .collect()
    }

    /// Creates a record. The returned content is exactly what a later run decodes.
    pub(super) fn encode(
        name: &str,
        serial: u64,
        released: bool,
        content: &ChartContent,
    ) -> Option<Self> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(&serde_json::to_vec(content).ok()?).ok()?;
        let payload = Secret::new(BASE64.encode(&encoder.finish().ok()?));
        let record = ChartRecord {
            name: name.to_owned(),
            serial,
            released,
            payload,
        };
        Self::decode(&record)
    }

    pub(crate) fn has_generated_values(&self) -> bool {
        self.content
            .objects
            .iter()
            .any(|object| !object.generated.is_empty())
    }

    /// Whether this chart has a generated field that the `earlier` chart lacks.
    pub(crate) fn adds_generated_values_to(&self, earlier: Option<&Self>) -> bool {
        let earlier = earlier.map_or(&[][..], |chart| &chart.content.objects);
        self.content.objects.iter().any(|object| {
            let same = earlier.iter().find(|old| old.id == object.id);
            let mut paths = object.generated.keys();
            paths.any(|path| same.is_none_or(|old| !old.generated.contains_key(path)))
        })
    }

    fn record_manifest(&self) -> String {
        let ChartRecord {
            name,
            serial,
            released,
            payload,
        } = &self.record;
        let payload = payload.expose();
        let state = if *released { "released" } else { "present" };
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": self.content.namespace } });
        format!(
            "{CHART_RECORD_PREFIX}{name} {serial} {state} {CHART_PAYLOAD_MARKER}{payload}\n{namespace}\n"
        )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_an_earlier_release_keeps_its_generated_password() {
        let archive = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../node/tests/stored/6031845d/state-lib-machined.tar.zst"
        );
        let file = "lib/machined/ledger/0000000003.generation";
        let mut tar = std::process::Command::new("tar");
        let stored = tar.args(["--zstd", "-xOf", archive, file]).output();
        let stored = String::from_utf8(stored.unwrap().stdout).unwrap();
        // The config follows the file's checksum and the generation's metadata.
        let records = ChartRecord::all_in(stored.splitn(3, '\n').nth(2).unwrap());
        let [record] = &records[..] else {
            panic!("expected one record, but found {}", records.len());
        };
        let chart = Chart::decode(record).unwrap();
        let secret = &chart.content.objects[0];
        assert_eq!(secret.body["stringData"]["password"], "NjVWyNOuJZvWEjWD");
        assert!(secret.generated.contains_key(".stringData.password"));
    }
}
