//! Updates the labels, annotations and taints of a Node.

use machine_plan::render::NodeChange;
use serde_json::{Value, json};

use super::objects::Taint;
use super::{ClusterAccess, Error, Kube, KubeClient, NodeObject, Patch, node_path};
use crate::NodeError;

/// How many times a Node update is attempted when it conflicts with another writer.
const MARKS: u32 = 5;

impl Kube {
    /// Sets and removes the given labels, annotations and taints on a Node, and leaves all others
    /// unchanged.
    pub async fn mark(
        &self,
        access: &ClusterAccess,
        name: &str,
        to: &NodeChange,
    ) -> Result<(), NodeError> {
        let marks = json!({ "labels": to.labels, "annotations": to.annotations });
        let change = |all: &mut Vec<Taint>| {
            let gone = |taint: &Taint| {
                let mut gone = to.untaint.iter();
                gone.any(|(key, effect)| (key, effect) == (&taint.key, &taint.effect))
            };
            all.retain(|taint| !gone(taint));
            to.taints.iter().for_each(|taint| put(all, taint));
        };
        self.change(access, "mark", name, &marks, &change).await
    }

    /// Removes the taints with this key from a Node, whatever their effect.
    pub async fn untaint(
        &self,
        access: &ClusterAccess,
        name: &str,
        key: &str,
    ) -> Result<(), NodeError> {
        let change = |all: &mut Vec<Taint>| all.retain(|taint| taint.key != key);
        self.change(access, "untaint", name, &json!({}), &change)
            .await
    }

    async fn change(
        &self,
        access: &ClusterAccess,
        operation: &'static str,
        name: &str,
        marks: &Value,
        taints: &(impl Fn(&mut Vec<Taint>) + Sync),
    ) -> Result<(), NodeError> {
        let fail = |why: String| NodeError::Kube {
            operation,
            object: format!("node {name}"),
            why,
        };
        let client = self.client(access).map_err(fail)?;
        let mut left = MARKS;
        loop {
            left -= 1;
            match changed(&client, name, marks, taints).await {
                // kubelet and controllers update the Node constantly, so retry a conflict without
                // reporting it.
                Err(Error::Refused { code: 409, .. }) if left > 0 => {}
                done => return done.map_err(|e| fail(e.to_string())),
            }
        }
    }
}

async fn changed(
    client: &KubeClient,
    name: &str,
    marks: &Value,
    taints: &(impl Fn(&mut Vec<Taint>) + Sync),
) -> Result<(), Error> {
    let node = client.get::<NodeObject>(&node_path(name)).await?;
    let mut all = node.spec.taints.clone();
    taints(&mut all);
    // With the resource version, a concurrent change of the taints causes a conflict and a retry
    // instead of a lost taint.
    let mut patch = json!({ "metadata": marks });
    patch["metadata"]["resourceVersion"] = json!(node.metadata.resource_version);
    // Omit unchanged taints: a worker may change its labels, but not its taints or even their
    // order.
    if all != node.spec.taints {
        patch["spec"] = json!({ "taints": all });
    }
    client.patch(&node_path(name), Patch::Merge, &patch).await
}

/// Adds a taint, or updates the value of the taint with the same key and effect.
fn put(all: &mut Vec<Taint>, (key, value, effect): &(String, String, String)) {
    let value = Some(value.clone()).filter(|v| !v.is_empty());
    match all
        .iter_mut()
        .find(|t| t.key == *key && t.effect == *effect)
    {
        Some(taint) => taint.value = value,
        None => all.push(Taint {
            key: key.clone(),
            value,
            effect: effect.clone(),
            time_added: None,
        }),
    }
}
