//! Removes the Kubernetes Node of a machine that is being reset.
//!
//! A worker may not delete its own Node, because it could then re-register without its taints. It
//! annotates the Node instead, and an administrator has a control plane machine delete the
//! annotated Node.

use std::time::Duration;

use serde_json::json;

use crate::kube::access::access;
use crate::kube::{ClusterAccess, Error, Kube, KubeClient, NodeObject, Patch, node_path};
use crate::ledger::Entry;

/// The Node annotation that holds the ID of the reset operation.
const MARK: &str = "machined/reset";

/// Timeout for updating the Node. The cluster may no longer exist.
const TRIED: Duration = Duration::from_secs(10);

/// Annotates this machine's Node as reset. A control plane machine also deletes the Node, through
/// another machine's API server.
pub(crate) async fn give_up(entry: &Entry, order: &str) -> Result<(), String> {
    let config = &entry.bundle.config;
    let (name, deletes) = (config.hostname().as_str(), config.role().is_control_plane());
    let at = if deletes {
        ClusterAccess::elsewhere(config)
    } else {
        access(entry)
    };
    let given = async {
        let client = Kube::default().client(&at)?;
        let patch = json!({ "metadata": { "annotations": { MARK: order } } });
        match client.patch(&node_path(name), Patch::Merge, &patch).await {
            Ok(()) if deletes => delete(&client, name, order).await,
            marked => gone(marked),
        }
    };
    let given = tokio::time::timeout(TRIED, given)
        .await
        .unwrap_or_else(|_| Err("the Kubernetes API is not responding".to_owned()));
    given.map_err(|why| format!("Node {name} may still be registered in the cluster: {why}"))
}

/// Deletes a Node only if this reset operation annotated it. A newer Node with the same name is
/// never deleted.
pub async fn delete(client: &KubeClient, name: &str, order: &str) -> Result<(), String> {
    let path = node_path(name);
    let metadata = match client.get::<NodeObject>(&path).await {
        Ok(node) => node.metadata,
        Err(error) => return gone(Err(error)),
    };
    if metadata.annotations.get(MARK).is_none_or(|by| by != order) {
        return Err(format!("Node {name} is not marked as reset by this operation"));
    }
    gone(
        client
            .delete_if(&path, &json!({ "preconditions": { "uid": metadata.uid } }))
            .await,
    )
}

/// Treats "not found" as success, because the goal is to remove the Node.
fn gone(asked: Result<(), Error>) -> Result<(), String> {
    match asked {
        Ok(()) | Err(Error::Refused { code: 404, .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}
