//! Drains the Node of an old machine during a takeover.

use machine_plan::kube::drain::{DrainLimits, OnApiError};
use serde_json::json;

use super::{DrainSession, EVICTION_RETRY, pods};
use crate::NodeError;
use crate::kube::{KubeClient, KubeError, NodeObject, PatchType, node_path};

/// Marks a Node whose drain has completed, including the wait for its volumes to detach.
const DRAINED_ANNOTATION: &str = "machined/drained-for-takeover";

/// Drains the Node. Unlike the drain before a reboot, this fails if a pod or a volume remains.
pub async fn drain_completely(
    client: &KubeClient,
    name: &str,
    limits: DrainLimits,
    report: &(impl Fn(String) + Sync),
) -> Result<(), NodeError> {
    let fail = |why: String| NodeError::Kube {
        operation: "drain",
        object: format!("node {name}"),
        why,
    };
    let mut drain = DrainSession::new(DrainLimits {
        on_api_error: OnApiError::Hold,
        ..limits
    });
    let connected = Ok(client.clone());
    loop {
        drain.run_pass(&connected, name, report).await;
        if drain.status.is_finished_or_timed_out() {
            break;
        }
        tokio::time::sleep(EVICTION_RETRY).await;
    }
    for (problem, items) in [
        ("the drain is blocked", &drain.status.held),
        ("pods have not stopped", &drain.status.left),
        ("volumes are still attached", &drain.status.volumes),
    ] {
        if !items.is_empty() {
            return Err(fail(format!("{problem}: {}", items.join("; "))));
        }
    }
    let patch = json!({ "metadata": { "annotations": { DRAINED_ANNOTATION: "true" } } });
    let patched = client
        .patch(&node_path(name), PatchType::Merge, &patch)
        .await;
    patched.map_err(|error| fail(error.to_string()))
}

/// Whether [`drain_completely`] has succeeded, and the Node has not been used again since.
pub async fn is_drained(client: &KubeClient, node: &NodeObject) -> Result<bool, KubeError> {
    if !node.spec.unschedulable || !node.metadata.annotations.contains_key(DRAINED_ANNOTATION) {
        return Ok(false);
    }
    let on_node = pods::list_on_node(client, &node.metadata.name).await?;
    let mut on_node = on_node.iter().map(pods::PodDrainFields::to_planner_pod);
    Ok(on_node.all(|pod| !pod.should_evict() || pod.tolerates_cordon))
}
