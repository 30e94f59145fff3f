//! Updates the labels, annotations and taints of a Node.

use machine_plan::render::NodePatch;
use serde_json::{Value, json};

use super::objects::Taint;
use super::{ClusterAccess, KubeApi, KubeClient, KubeError, NodeObject, PatchType, node_path};
use crate::NodeError;

/// How many times a Node update is attempted when it conflicts with another writer.
const MAX_UPDATE_ATTEMPTS: u32 = 5;

impl KubeApi {
    /// Sets and removes the given labels, annotations and taints on a Node, and leaves all others
    /// unchanged.
    pub async fn update_node(
        &self,
        access: &ClusterAccess,
        name: &str,
        update: &NodePatch,
    ) -> Result<(), NodeError> {
        let metadata = json!({ "labels": update.labels, "annotations": update.annotations });
        let change = |node_taints: &mut Vec<Taint>| {
            let removed = |taint: &Taint| {
                let mut removed = update.untaint.iter();
                removed.any(|(key, effect)| (key, effect) == (&taint.key, &taint.effect))
            };
            node_taints.retain(|taint| !removed(taint));
            update
                .taints
                .iter()
                .for_each(|taint| upsert_taint(node_taints, taint));
        };
        self.patch_node_with_retry(access, "update", name, &metadata, &change)
            .await
    }

    /// Removes the taints with this key from a Node, whatever their effect.
    pub async fn untaint(
        &self,
        access: &ClusterAccess,
        name: &str,
        key: &str,
    ) -> Result<(), NodeError> {
        let change = |node_taints: &mut Vec<Taint>| node_taints.retain(|taint| taint.key != key);
        self.patch_node_with_retry(access, "untaint", name, &json!({}), &change)
            .await
    }

    async fn patch_node_with_retry(
        &self,
        access: &ClusterAccess,
        operation: &'static str,
        name: &str,
        metadata: &Value,
        taints: &(impl Fn(&mut Vec<Taint>) + Sync),
    ) -> Result<(), NodeError> {
        let fail = |why: String| NodeError::Kube {
            operation,
            object: format!("node {name}"),
            why,
        };
        let client = self.client(access).map_err(|e| fail(e.to_string()))?;
        let mut attempts_left = MAX_UPDATE_ATTEMPTS;
        loop {
            attempts_left -= 1;
            match patch_node(&client, name, metadata, taints).await {
                // kubelet and controllers update the Node constantly, so retry a conflict without
                // reporting it.
                Err(KubeError::Refused { code: 409, .. }) if attempts_left > 0 => {}
                done => return done.map_err(|e| fail(e.to_string())),
            }
        }
    }
}

async fn patch_node(
    client: &KubeClient,
    name: &str,
    metadata: &Value,
    taints: &(impl Fn(&mut Vec<Taint>) + Sync),
) -> Result<(), KubeError> {
    let node = client.get::<NodeObject>(&node_path(name)).await?;
    let mut node_taints = node.spec.taints.clone();
    taints(&mut node_taints);
    // With the resource version, a concurrent change of the taints causes a conflict and a retry
    // instead of a lost taint.
    let mut patch = json!({ "metadata": metadata });
    patch["metadata"]["resourceVersion"] = json!(node.metadata.resource_version);
    // Omit unchanged taints: a worker may change its labels, but not its taints or even their
    // order.
    if node_taints != node.spec.taints {
        patch["spec"] = json!({ "taints": node_taints });
    }
    client
        .patch(&node_path(name), PatchType::Merge, &patch)
        .await
}

/// Adds a taint, or updates the value of the taint with the same key and effect.
fn upsert_taint(node_taints: &mut Vec<Taint>, (key, value, effect): &(String, String, String)) {
    let value = Some(value.clone()).filter(|v| !v.is_empty());
    match node_taints
        .iter_mut()
        .find(|t| t.key == *key && t.effect == *effect)
    {
        Some(taint) => taint.value = value,
        None => node_taints.push(Taint {
            key: key.clone(),
            value,
            effect: effect.clone(),
            time_added: None,
        }),
    }
}
