//! Lists and evicts the pods of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_plan::kube::drain::{NodePod, PodId};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::kube::{KubeClient, KubeError, ObjectList, percent_encode};

/// The taint that Kubernetes puts on a cordoned node.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// Kubernetes' default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// The fields of a pod that a drain reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PodDrainFields {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: String,
    uid: String,
    annotations: BTreeMap<String, String>,
    owner_references: Vec<Owner>,
    deletion_timestamp: Option<String>,
    deletion_grace_period_seconds: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Owner {
    kind: String,
    controller: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    termination_grace_period_seconds: Option<i64>,
    tolerations: Vec<Toleration>,
    volumes: Vec<Volume>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    name: String,
    empty_dir: Option<IgnoredAny>,
    ephemeral: Option<IgnoredAny>,
    persistent_volume_claim: Option<Claim>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Claim {
    claim_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
}

impl PodDrainFields {
    pub(super) fn to_planner_pod(&self) -> NodePod {
        let Self { metadata, spec, .. } = self;
        let controller = metadata
            .owner_references
            .iter()
            .find(|owner| owner.controller);
        let grace = metadata
            .deletion_grace_period_seconds
            .or(spec.termination_grace_period_seconds)
            .unwrap_or(DEFAULT_GRACE_SECONDS);
        NodePod {
            id: PodId {
                namespace: metadata.namespace.clone(),
                name: metadata.name.clone(),
                uid: metadata.uid.clone(),
            },
            controller: controller.map(|owner| owner.kind.clone()),
            mirror: metadata
                .annotations
                .contains_key("kubernetes.io/config.mirror"),
            finished: self.is_finished(),
            terminating: metadata.deletion_timestamp.is_some(),
            grace: Duration::from_secs(grace.try_into().unwrap_or_default()),
            tolerates_cordon: spec.tolerations.iter().any(Toleration::matches_cordon),
            empty_dir: spec.volumes.iter().any(|volume| volume.empty_dir.is_some()),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Returns the API paths of the pod's PersistentVolumeClaims.
    pub(super) fn pvc_api_paths(&self) -> Vec<String> {
        let claim_name =
            |volume: &Volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
                (Some(claim), _) => Some(claim.claim_name.clone()),
                (None, Some(_)) => Some(format!("{}-{}", self.metadata.name, volume.name)),
                (None, None) => None,
            };
        let namespace = percent_encode(&self.metadata.namespace);
        let names = self.spec.volumes.iter().filter_map(claim_name);
        names
            .map(|name| {
                format!(
                    "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{}",
                    percent_encode(&name)
                )
            })
            .collect()
    }
}

impl Toleration {
    fn matches_cordon(&self) -> bool {
        ["", CORDON_TAINT].contains(&self.key.as_str())
            && ["", "NoSchedule"].contains(&self.effect.as_str())
            && (self.operator == "Exists" || self.value.is_empty())
    }
}

pub(super) async fn list_on_node(
    client: &KubeClient,
    node: &str,
) -> Result<Vec<PodDrainFields>, KubeError> {
    let selector = percent_encode(&format!("spec.nodeName={node}"));
    let path = format!("/api/v1/pods?fieldSelector={selector}");
    Ok(client
        .get::<ObjectList<PodDrainFields>>(&path)
        .await?
        .items())
}

/// Requests a pod's eviction. A pod that no longer exists counts as evicted.
pub(super) async fn evict(
    client: &KubeClient,
    pod: &PodId,
    version: &str,
) -> Result<(), KubeError> {
    let PodId {
        namespace,
        name,
        uid,
    } = pod;
    let eviction = json!({
        "apiVersion": version,
        "kind": "Eviction",
        "metadata": { "name": name, "namespace": namespace },
        // A replacement with the same name may already run on another node.
        "deleteOptions": { "preconditions": { "uid": uid } },
    });
    let path = format!(
        "/api/v1/namespaces/{}/pods/{}/eviction",
        percent_encode(namespace),
        percent_encode(name)
    );
    match client.post(&path, &eviction).await {
        Err(KubeError::Refused { code: 404, .. }) => Ok(()),
        result => result,
    }
}
