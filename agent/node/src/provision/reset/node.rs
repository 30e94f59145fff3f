//! Removes the Kubernetes Node of a machine that is being reset.
//!
//! A worker may not delete its own Node, because it could then re-register without its taints. It
//! annotates the Node instead, and an administrator has a control plane machine delete the
//! annotated Node.

use std::time::Duration;

use serde_json::json;

use crate::kube::access::cluster_access;
use crate::kube::{
    ClusterAccess, KubeApi, KubeClient, KubeError, NodeObject, PatchType, node_path,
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
    let path = node_path(name);
    let metadata = match client.get::<NodeObject>(&path).await {
        Ok(node) => node.metadata,
        Err(error) => return ignore_not_found(Err(error)),
    };
    if metadata
        .annotations
        .get(RESET_ANNOTATION)
        .is_none_or(|by| by != operation_id)
    {
        return Err(DeregisterError::NotMarked {
            name: name.to_owned(),
        });
    }
    ignore_not_found(
        client
            .delete_with_options(&path, &json!({ "preconditions": { "uid": metadata.uid } }))
            .await,
    )
}

/// Treats "not found" as success, because the goal is to remove the Node.
fn ignore_not_found(result: Result<(), KubeError>) -> Result<(), DeregisterError> {
    match result {
        Ok(()) | Err(KubeError::Refused { code: 404, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
