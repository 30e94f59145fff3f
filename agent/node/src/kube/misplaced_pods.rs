//! Finds the pods that a kubelet restart would fail. The rule is in `machine_plan::kube::pod_placement`.

use machine_plan::kube::pod_placement::pod_matches_node;
use serde::Deserialize;
use serde_json::Value;

use super::retired_keys::list_affected;
use super::{KubeClient, KubeError, NODES_PATH, NodeObject, ObjectList};

/// Returns `NAMESPACE/NAME` of the running pods on the named nodes that no longer match their node.
pub async fn list_misplaced_pods(
    client: &KubeClient,
    node_names: &[String],
) -> Result<Vec<String>, KubeError> {
    #[derive(Deserialize)]
    struct RunningPod {
        spec: Value,
    }
    let mut nodes = client
        .get::<ObjectList<NodeObject>>(NODES_PATH)
        .await?
        .items();
    nodes.retain(|node| node_names.contains(&node.metadata.name));
    let is_misplaced = |pod: &RunningPod| {
        let name = pod.spec["nodeName"].as_str().unwrap_or_default();
        let node = nodes.iter().find(|node| node.metadata.name == name);
        node.is_some_and(|node| !pod_matches_node(&pod.spec, name, &node.metadata.labels))
    };
    list_affected(client, ("pods", "status.phase=Running"), is_misplaced).await
}
