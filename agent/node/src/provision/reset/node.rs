//! The Node of a machine that is reset. A worker may not delete its own, or it could come back without its taints: it marks it, and an
//! administrator has a control plane delete what is marked.

use std::time::Duration;

use serde_json::json;

use crate::kube::access::access;
use crate::kube::{ClusterAccess, Error, Kube, KubeClient, NodeObject, Patch, node_path};
use crate::ledger::Entry;

/// By which order its machine has given it up.
const MARK: &str = "machined/reset";

/// The cluster may be gone.
const TRIED: Duration = Duration::from_secs(10);

/// Marks this machine's, and on a control plane deletes it, by another's API server.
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
        .unwrap_or_else(|_| Err("the API does not answer".to_owned()));
    given.map_err(|why| format!("node {name} may stay in the cluster: {why}"))
}

/// Deletes a Node that is marked by this order, and never one of its name that came since.
pub async fn delete(client: &KubeClient, name: &str, order: &str) -> Result<(), String> {
    let path = node_path(name);
    let metadata = match client.get::<NodeObject>(&path).await {
        Ok(node) => node.metadata,
        Err(error) => return gone(Err(error)),
    };
    if metadata.annotations.get(MARK).is_none_or(|by| by != order) {
        return Err(format!("node {name} was not given up by that order"));
    }
    gone(
        client
            .delete_if(&path, &json!({ "preconditions": { "uid": metadata.uid } }))
            .await,
    )
}

/// That it is not there is what was wanted.
fn gone(asked: Result<(), Error>) -> Result<(), String> {
    match asked {
        Ok(()) | Err(Error::Refused { code: 404, .. }) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}
