//! Labels and taints of a node.

use machine_plan::render::NodeChange;
use serde_json::{Value, json};

use super::objects::Taint;
use super::{ClusterAccess, Error, Kube, KubeClient, NodeObject, Patch, node_path};
use crate::NodeError;

/// How often a node is marked anew that somebody changed meanwhile.
const MARKS: u32 = 5;

impl Kube {
    /// Sets and takes away labels, annotations and taints; others stay.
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

    /// Takes a taint away, whatever its effect; others stay.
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
                // kubelet and others write it at any moment: not worth a word.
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
    // The version makes a concurrent change of the taints a conflict, which is
    // resolved by looking again, instead of a lost taint.
    let mut patch = json!({ "metadata": marks });
    patch["metadata"]["resourceVersion"] = json!(node.metadata.resource_version);
    // A worker may change its labels, and no taint, nor their order.
    if all != node.spec.taints {
        patch["spec"] = json!({ "taints": all });
    }
    client.patch(&node_path(name), Patch::Merge, &patch).await
}

/// In the place of the one of that key and effect.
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
