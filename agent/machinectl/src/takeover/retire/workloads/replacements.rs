//! Finds the evicted workloads whose replacement pods are not ready.
//!
//! The evicted pods are gone after the drain, so an annotation on the old Node records their
//! controllers. A repeated command reads that annotation.

use std::collections::BTreeMap;

use machine_cluster::kube_objects::{items, name_of, text};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    ClusterWorkloads, UNFINISHED_PODS_PATH, WorkloadFinding, controller_of, has_replica_count,
    is_allowed, is_ready, node_of, pods_of, workload_of,
};
use crate::failure::Failure;
use crate::takeover::inventory::EVICTED_ANNOTATION;
use crate::takeover::live::KubeClient;

const CONTROLLER_PATHS: [&str; 3] = [
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/api/v1/replicationcontrollers",
];

/// The content of the annotation, by the controller's UID.
type EvictionRecord = BTreeMap<String, EvictedWorkload>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EvictedWorkload {
    name: String,
    /// The controller's ready pods on all Nodes before the drain.
    ready_pods: usize,
    has_replica_count: bool,
    /// Whether the pods end on their own, as CI runners do, so that no replacement may come.
    #[serde(default)]
    runs_to_completion: bool,
}

/// The objects that show whether the evicted workloads have recovered.
#[derive(Debug, Default)]
pub(crate) struct Replacements {
    pub(super) old_node: Value,
    pub(super) pods: Vec<Value>,
    pub(super) controllers: Vec<Value>,
}

impl Replacements {
    pub(crate) async fn read(kube: &KubeClient, old_node: &str) -> Result<Self, Failure> {
        let node = kube.get(&format!("/api/v1/nodes/{old_node}")).await?;
        let mut found = Self {
            old_node: node.unwrap_or_default(),
            ..Self::default()
        };
        if !record_of(&found.old_node).is_empty() {
            found.pods = kube.list(UNFINISHED_PODS_PATH).await?;
            for path in CONTROLLER_PATHS {
                found.controllers.extend(kube.list(path).await?);
            }
        }
        Ok(found)
    }

    /// Returns the workloads that have fewer ready pods than before the drain, and still want them.
    pub(crate) fn find_missing(&self, allowed: &[String]) -> Vec<WorkloadFinding> {
        let mut found = Vec::new();
        for (uid, workload) in record_of(&self.old_node) {
            let (ready, unready): (Vec<_>, Vec<_>) =
                pods_of(&self.pods, &uid).partition(|pod| is_ready(pod));
            // The workload may have been scaled down, updated or deleted since the drain.
            let desired = if workload.has_replica_count {
                self.desired_replicas(&uid)
            } else if workload.runs_to_completion {
                ready.len() + unready.len()
            } else {
                // An operator may create the replacement long after the eviction.
                workload.ready_pods
            };
            let wanted = desired.min(workload.ready_pods);
            if ready.len() >= wanted || is_allowed(&workload.name, allowed) {
                continue;
            }
            let cause = unready.first().map_or_else(
                || "its controller has not created the replacement".to_owned(),
                |pod| describe_unready(pod),
            );
            found.push(WorkloadFinding {
                message: format!(
                    "{} has {} of {wanted} ready pods ({cause})",
                    workload.name,
                    ready.len()
                ),
                workload: Some(workload.name),
            });
        }
        found
    }

    fn desired_replicas(&self, uid: &str) -> usize {
        self.controllers
            .iter()
            .find(|controller| controller["metadata"]["uid"] == uid)
            .and_then(|controller| controller["spec"]["replicas"].as_u64()?.try_into().ok())
            .unwrap_or_default()
    }
}

/// Returns the merge patch that records on the old Node which workloads its drain evicts.
pub(crate) fn eviction_patch(cluster: &ClusterWorkloads, old_node: &str) -> Value {
    // An interrupted drain has already evicted some pods. An uncordoned Node starts over.
    let mut record = cluster
        .node(old_node)
        .filter(|node| node["spec"]["unschedulable"] == true)
        .map(record_of)
        .unwrap_or_default();
    let movable = cluster.movable_pods(old_node);
    for pod in movable.iter().filter(|pod| is_ready(pod)) {
        // A Job's pods end on their own, so their number shows nothing.
        let Some(controller) = controller_of(pod).filter(|owner| owner["kind"] != "Job") else {
            continue;
        };
        let uid = text(&controller["uid"]);
        let returns = |own: &&Value| node_of(own) != old_node || movable.contains(own);
        let ready = pods_of(&cluster.pods, uid).filter(|own| is_ready(own));
        record
            .entry(uid.to_owned())
            .or_insert_with(|| EvictedWorkload {
                name: workload_of(pod),
                ready_pods: ready.filter(returns).count(),
                has_replica_count: has_replica_count(controller),
                runs_to_completion: matches!(
                    text(&pod["spec"]["restartPolicy"]),
                    "Never" | "OnFailure"
                ),
            });
    }
    json!({ "metadata": { "annotations": { EVICTED_ANNOTATION: json!(record).to_string() } } })
}

fn record_of(node: &Value) -> EvictionRecord {
    serde_json::from_str(text(&node["metadata"]["annotations"][EVICTED_ANNOTATION]))
        .unwrap_or_default()
}

fn describe_unready(pod: &Value) -> String {
    let status = &pod["status"];
    let scheduling = items(&status["conditions"])
        .filter(|condition| condition["type"] == "PodScheduled")
        .map(|condition| &condition["message"]);
    let containers = items(&status["initContainerStatuses"])
        .chain(items(&status["containerStatuses"]))
        .map(|container| &container["state"]["waiting"]["reason"]);
    let reason = scheduling.chain(containers).find_map(Value::as_str);
    format!("pod {}: {}", name_of(pod), reason.unwrap_or("not ready"))
}
