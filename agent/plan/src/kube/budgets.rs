//! Finds the nodes whose drain a PodDisruptionBudget would block even if all pods were healthy.
//!
//! The result is an estimate that avoids false alarms: it ignores free resources, volumes and
//! anti-affinity, and the budgets and pods that an operator manages.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::pod_placement::{items, pod_matches_node};

/// The controllers that do nothing but replace an evicted pod.
const PLAIN_CONTROLLERS: [&str; 3] = ["ReplicaSet", "StatefulSet", "ReplicationController"];

/// The prefix of the taints that Kubernetes sets while a node is cordoned or unhealthy.
const TEMPORARY_TAINTS: &str = "node.kubernetes.io/";

/// The parts of a budget, a pod or a node that the estimate reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct KubeObject {
    metadata: Metadata,
    spec: Value,
    status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: String,
    labels: BTreeMap<String, String>,
    owner_references: Vec<Value>,
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    expected_pods: usize,
    desired_healthy: usize,
}

/// Nodes that cannot be drained for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedDrain {
    pub nodes: Vec<String>,
    pub reason: String,
}

/// Returns the namespace and the label selector of a budget's pods. Returns `None` if the budget has
/// no pods, or if it has an owner: an operator changes its budgets or moves its pods during a drain.
pub fn pods_of_budget(budget: &KubeObject) -> Option<(&str, String)> {
    if budget.status.expected_pods == 0 || !budget.metadata.owner_references.is_empty() {
        return None;
    }
    let selector = budget.spec.get("selector")?;
    let labels = selector["matchLabels"].as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| Some(format!("{key}={}", value.as_str()?)));
    let expressions = items(&selector["matchExpressions"]).iter().map(|one| {
        let key = one["key"].as_str()?;
        let values = items(&one["values"]).iter().filter_map(Value::as_str);
        let values = values.collect::<Vec<_>>().join(",");
        match one["operator"].as_str()? {
            "In" => Some(format!("{key} in ({values})")),
            "NotIn" => Some(format!("{key} notin ({values})")),
            "Exists" => Some(key.to_owned()),
            "DoesNotExist" => Some(format!("!{key}")),
            _ => None,
        }
    });
    let terms: Option<Vec<_>> = labels.chain(expressions).collect();
    Some((&budget.metadata.namespace, terms?.join(",")))
}

/// Returns the nodes whose drain `budget` blocks, given the budget's pods and all nodes.
pub fn blocked_drain(
    budget: &KubeObject,
    pods: &[KubeObject],
    nodes: &[KubeObject],
) -> Option<BlockedDrain> {
    let status = &budget.status;
    let allowed = status.expected_pods.saturating_sub(status.desired_healthy);
    let mut stuck_by_node: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| is_replaced_after_eviction(pod)) {
        let own = pod.spec["nodeName"].as_str().unwrap_or_default();
        let mut others = nodes.iter().filter(|node| node.metadata.name != own);
        if allowed == 0 || !others.any(|node| can_run_on(&pod.spec, node)) {
            *stuck_by_node.entry(own).or_default() += 1;
        }
    }
    stuck_by_node.retain(|_, stuck| *stuck > allowed);
    let Metadata {
        namespace, name, ..
    } = &budget.metadata;
    let why = match allowed {
        0 => "allows no eviction even if all of its pods are healthy".to_owned(),
        _ => format!(
            "allows {allowed} of its pods to be down, but more of them have no other node to run on"
        ),
    };
    // A cluster's only node is never drained.
    (nodes.len() > 1 && !stuck_by_node.is_empty()).then(|| BlockedDrain {
        nodes: stuck_by_node.into_keys().map(str::to_owned).collect(),
        reason: format!("PodDisruptionBudget {namespace}/{name} {why}"),
    })
}

fn is_replaced_after_eviction(pod: &KubeObject) -> bool {
    let mut owners = pod.metadata.owner_references.iter();
    pod.status.phase == "Running"
        && pod.metadata.deletion_timestamp.is_none()
        && owners.any(|owner| PLAIN_CONTROLLERS.iter().any(|kind| owner["kind"] == *kind))
}

fn can_run_on(spec: &Value, node: &KubeObject) -> bool {
    let is_tolerated = |taint: &Value| {
        let key = taint["key"].as_str().unwrap_or_default();
        let mut tolerations = items(&spec["tolerations"]).iter();
        taint["effect"] == "PreferNoSchedule"
            || key.starts_with(TEMPORARY_TAINTS)
            || tolerations.any(|toleration| tolerates(toleration, taint))
    };
    pod_matches_node(spec, &node.metadata.name, &node.metadata.labels)
        && items(&node.spec["taints"]).iter().all(is_tolerated)
}

/// The API server omits empty fields, so a missing key or effect matches every taint.
fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let matches = |field: &str| toleration[field].is_null() || toleration[field] == taint[field];
    let compares_values = toleration["operator"].is_null() || toleration["operator"] == "Equal";
    matches("key")
        && matches("effect")
        && (!compares_values || toleration["value"] == taint["value"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: Value) -> KubeObject {
        serde_json::from_value(value).unwrap()
    }

    fn budget(expected: usize, desired: usize) -> KubeObject {
        object(json!({
            "metadata": { "namespace": "shop", "name": "web" },
            "spec": { "selector": {
                "matchLabels": { "app": "web" },
                "matchExpressions": [
                    { "key": "tier", "operator": "In", "values": ["a", "b"] },
                    { "key": "canary", "operator": "DoesNotExist" },
                ],
            } },
            "status": { "expectedPods": expected, "desiredHealthy": desired },
        }))
    }

    /// Returns the blocked nodes for two pods on `w1`, in a cluster whose other node has `taint`.
    fn blocked(desired: usize, kind: &str, mut spec: Value, taint: &str) -> String {
        spec["nodeName"] = "w1".into();
        let pod = json!({
            "metadata": { "ownerReferences": [{ "kind": kind }] },
            "spec": spec,
            "status": { "phase": "Running" },
        });
        let taints = json!([{ "key": taint, "effect": "NoSchedule" }]);
        let nodes = [
            json!({ "metadata": { "name": "w1", "labels": { "gpu": "yes" } } }),
            json!({ "metadata": { "name": "cp1" }, "spec": { "taints": taints } }),
        ];
        let (pods, nodes) = ([pod.clone(), pod].map(object), nodes.map(object));
        assert_eq!(blocked_drain(&budget(2, desired), &pods, &nodes[..1]), None);
        let found = blocked_drain(&budget(2, desired), &pods, &nodes);
        found.map(|found| found.nodes.join(" ")).unwrap_or_default()
    }

    #[test]
    fn drain_is_blocked_if_more_pods_cannot_move_than_the_budget_allows() {
        let (cordon, role) = ("node.kubernetes.io/unschedulable", "example.com/role");
        let tolerating = |toleration: Value| json!({ "tolerations": [toleration] });
        for (desired, spec, taint, expected) in [
            (1, json!({}), cordon, ""),
            (2, json!({}), cordon, "w1"),
            (1, json!({}), role, "w1"),
            (0, json!({}), role, ""),
            (1, json!({ "nodeSelector": { "gpu": "yes" } }), cordon, "w1"),
            (1, tolerating(json!({ "operator": "Exists" })), role, ""),
            (1, tolerating(json!({ "key": role })), role, ""),
            (
                1,
                tolerating(json!({ "key": role, "value": "a" })),
                role,
                "w1",
            ),
            (
                1,
                tolerating(json!({ "key": role, "effect": "NoExecute" })),
                role,
                "w1",
            ),
        ] {
            let found = blocked(desired, "ReplicaSet", spec.clone(), taint);
            assert_eq!(found, expected, "{desired} {spec} {taint}");
        }
    }

    #[test]
    fn operators_budgets_and_pods_are_ignored() {
        assert_eq!(blocked(2, "Cluster", json!({}), "example.com/role"), "");
        let mut owned = budget(1, 1);
        let selector = "app=web,tier in (a,b),!canary".to_owned();
        assert_eq!(pods_of_budget(&owned), Some(("shop", selector)));
        owned.metadata.owner_references.push(json!({}));
        assert_eq!(pods_of_budget(&owned), None);
    }
}
