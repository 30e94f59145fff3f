//! Removes the Kubernetes Node of a machine that is being reset.
//!
//! A worker may not delete its own Node, because it could then re-register without its taints. It
//! annotates the Node instead, and an administrator has a control plane machine delete the
//! annotated Node.

use std::time::Duration;

use machine_plan::reconcile::config_change::takeover::KeptWorker;
use serde_json::json;

use crate::kube::access::cluster_access;
use crate::kube::{
    ClusterAccess, KubeApi, KubeClient, KubeError, NodeObject, ObjectList, PatchType, node_path,
};
use crate::ledger::ConfigEntry;

/// The Node annotation that holds the ID of the reset operation.
const RESET_ANNOTATION: &str = "machined/reset";

/// Timeout for updating the Node. The cluster may no longer exist.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// A machine that is being reset could not deregister its own Node.
#[derive(Debug, thiserror::Error)]
#[error("Node {name} may still be registered in the cluster after the reset: {why}")]
pub(crate) struct NodeStillRegistered {
    name: String,
    why: DeregisterError,
}

/// A Node could not be marked as reset or deleted.
#[derive(Debug, thiserror::Error)]
pub enum DeregisterError {
    #[error(transparent)]
    Api(#[from] KubeError),
    #[error("the request to deregister the Node from the Kubernetes API timed out")]
    Timeout,
    #[error("refusing to delete the Node: Node {name} is not marked as reset by this operation")]
    NotMarked { name: String },
    #[error(
        "refusing to delete the Node: Node {name} is Ready, so its machine still runs, or \
         stopped less than a minute ago"
    )]
    StillReady { name: String },
}

/// The facts about a Node that decide whether a machine may be enrolled under its name or removed.
#[derive(Debug, Clone)]
pub struct NodeSummary {
    pub name: String,
    pub ready: bool,
    pub control_plane: bool,
    pub runs_machined: bool,
    pub kept_worker: Option<KeptWorker>,
    /// The ID of the reset operation that has annotated the Node.
    pub reset_operation: Option<String>,
}

/// Lists all Nodes. The list is read from etcd, because a cached list may lack a new Node.
pub async fn list_node_summaries(client: &KubeClient) -> Result<Vec<NodeSummary>, KubeError> {
    let nodes = client
        .get::<ObjectList<NodeObject>>("/api/v1/nodes")
        .await?;
    let summary = |node: NodeObject| NodeSummary {
        ready: is_ready(&node),
        control_plane: node.to_observed_peer().control_plane,
        runs_machined: node.runs_machined(),
        kept_worker: node.to_kept_worker(),
        reset_operation: node.metadata.annotations.get(RESET_ANNOTATION).cloned(),
        name: node.metadata.name,
    };
    Ok(nodes.items().into_iter().map(summary).collect())
}

fn is_ready(node: &NodeObject) -> bool {
    node.ready_condition()
        .is_some_and(|ready| ready.status == "True")
}

/// Annotates this machine's Node as reset. A control plane machine also deletes the Node, through
/// another machine's API server.
pub(crate) async fn deregister_own_node(
    entry: &ConfigEntry,
    operation_id: &str,
) -> Result<(), NodeStillRegistered> {
    let config = &entry.bundle.config;
    let (name, deletes) = (config.hostname().as_str(), config.role().is_control_plane());
    let access = if deletes {
        ClusterAccess::admin_via_cluster_endpoint(config)
    } else {
        cluster_access(entry)
    };
    let result = async {
        let client = KubeApi::default().client(&access)?;
        let patch = json!({ "metadata": { "annotations": { RESET_ANNOTATION: operation_id } } });
        match client
            .patch(&node_path(name), PatchType::Merge, &patch)
            .await
        {
            Ok(()) if deletes => delete_node_if_marked_reset(&client, name, operation_id).await,
            marked => ignore_not_found(marked),
        }
    };
    let result = tokio::time::timeout(API_TIMEOUT, result)
        .await
        .unwrap_or(Err(DeregisterError::Timeout));
    result.map_err(|why| NodeStillRegistered {
        name: name.to_owned(),
        why,
    })
}

/// Deletes a Node only if this reset operation annotated it. A newer Node with the same name is
/// never deleted.
pub async fn delete_node_if_marked_reset(
    client: &KubeClient,
    name: &str,
    operation_id: &str,
) -> Result<(), DeregisterError> {
    delete_node_unless(client, name, |node| {
        let marked_by = node.metadata.annotations.get(RESET_ANNOTATION);
        let name = name.to_owned();
        (marked_by.is_none_or(|by| by != operation_id))
            .then_some(DeregisterError::NotMarked { name })
    })
    .await
}

/// Deletes the Node of a machine that no longer exists. A Ready Node is never deleted.
pub async fn delete_node_if_not_ready(
    client: &KubeClient,
    name: &str,
) -> Result<(), DeregisterError> {
    delete_node_unless(client, name, |node| {
        let name = name.to_owned();
        is_ready(node).then_some(DeregisterError::StillReady { name })
    })
    .await
}

/// Deletes exactly the Node that `refusal` has checked, unless `refusal` returns an error.
async fn delete_node_unless(
    client: &KubeClient,
    name: &str,
    refusal: impl FnOnce(&NodeObject) -> Option<DeregisterError>,
) -> Result<(), DeregisterError> {
    let path = node_path(name);
    let node = match client.get::<NodeObject>(&path).await {
        Ok(node) => node,
        Err(error) => return ignore_not_found(Err(error)),
    };
    if let Some(error) = refusal(&node) {
        return Err(error);
    }
    let options = json!({ "preconditions": { "uid": node.metadata.uid } });
    ignore_not_found(client.delete_with_options(&path, &options).await)
}

/// Treats "not found" as success, because the goal is to remove the Node.
fn ignore_not_found(result: Result<(), KubeError>) -> Result<(), DeregisterError> {
    match result {
        Ok(()) | Err(KubeError::Refused { code: 404, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
