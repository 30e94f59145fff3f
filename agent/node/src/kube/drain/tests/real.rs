//! Tests draining and cordoning against a real API server. Run them with `just adapters`.

mod like_kubectl;

use std::sync::Mutex;
use std::time::Duration;

use serde_json::json;

use super::super::{DrainLimits, DrainSession, cordon, drain, node_path, uncordon};
use super::DEFAULT;
use crate::kube::cordon::is_cordoned_by_agent;
use crate::kube::{KubeClient, KubeError, NODES_PATH, NodeObject, PatchType, Pod};
use crate::testing::control_plane::{ControlPlane, stdout_of};

/// Creates a ready, schedulable node. The test removes the taint that every new node gets, because
/// no controller manager runs.
async fn node(client: &KubeClient, name: &str) {
    let node = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } });
    client.post(NODES_PATH, &node).await.unwrap();
    let path = node_path(name);
    let untainted = json!({ "spec": { "taints": null } });
    client
        .patch(&path, PatchType::Merge, &untainted)
        .await
        .unwrap();
    let ready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
    let status = format!("{path}/status");
    client
        .patch(&status, PatchType::Merge, &ready)
        .await
        .unwrap();
}

#[tokio::test]
async fn drain_evicts_pods_and_respects_pod_disruption_budgets() {
    let cluster = ControlPlane::start().await;
    let client = cluster.kube.client(&cluster.access).unwrap();
    for name in ["cp1", "w1"] {
        node(&client, name).await;
    }
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": { "name": "default", "namespace": "default" } });
    let pod = |name: &str| {
        json!({ "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "namespace": "default", "labels": { "is": name } },
            "spec": {
                "nodeName": "cp1", "terminationGracePeriodSeconds": 0,
                "automountServiceAccountToken": false,
                "containers": [{ "name": "main", "image": "none" }],
            },
        })
    };
    let budget = |name: &str, least: u32, of: &str| {
        json!({ "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
            "metadata": { "name": name, "namespace": "default" },
            "spec": { "minAvailable": least, "selector": { "matchLabels": { "is": of } } },
        })
    };
    // For a pod with two budgets, the API server responds "created", with a failure status in the
    // body.
    let (held, one, two) = (
        budget("held", 1, "held"),
        budget("one", 0, "both"),
        budget("two", 0, "both"),
    );
    let items = json!([
        account,
        pod("both"),
        pod("free"),
        pod("held"),
        held,
        one,
        two
    ]);
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    stdout_of(cluster.kubectl(&["create", "-f", "-"], &list.to_string()));
    // A pod that is not running yet can be evicted regardless of its budget.
    for name in ["both", "free", "held"] {
        let path = format!("/api/v1/namespaces/default/pods/{name}/status");
        let runs = json!({ "status": { "phase": "Running" } });
        client.patch(&path, PatchType::Merge, &runs).await.unwrap();
    }

    let reported = Mutex::new(Vec::new());
    let report = |message| reported.lock().unwrap().push(message);
    let mut once = DrainSession::new(DEFAULT);
    once.run_pass(&Ok(client.clone()), "cp1", &|_| {}).await;
    let why = once.status.held.concat();
    assert!(
        why.contains("default/held") && why.contains("disruption budget held"),
        "{why}"
    );
    let limits = DrainLimits {
        drain: Duration::from_secs(10),
        ..DrainLimits::BEFORE_KUBELET_RESTART
    };
    drain(Ok(client.clone()), "cp1", limits, &report).await;
    let events: Vec<String> = reported.into_inner().unwrap();
    for (line, pod) in [(2, "both"), (3, "held")] {
        let refused = format!("cannot evict default/{pod}: ");
        assert!(events[line].starts_with(&refused), "{events:?}");
    }
    let last = events.last().unwrap();
    assert!(
        last.ends_with("pods still on the node: default/both, default/held"),
        "{last}"
    );
    let gone = client.get::<Pod>("/api/v1/namespaces/default/pods/free");
    let Err(KubeError::Refused { code: 404, .. }) = gone.await else {
        panic!("the evictable pod still exists: {events:?}")
    };
    // The agent does not claim a cordon that a user has set.
    let by_hand = json!({ "spec": { "unschedulable": true } });
    let patched = client
        .patch(&node_path("w1"), PatchType::Merge, &by_hand)
        .await;
    patched.unwrap();
    cordon(&client, "w1", DEFAULT.on_api_error).await.unwrap();
    let cordon_state = async |name| {
        let node = client.get::<NodeObject>(&node_path(name)).await.unwrap();
        (
            node.spec.unschedulable,
            is_cordoned_by_agent(&node.metadata.annotations),
        )
    };
    assert_eq!(
        [cordon_state("cp1").await, cordon_state("w1").await],
        [(true, true), (true, false)]
    );
    uncordon(Ok(client.clone()), "cp1").await.unwrap();
    assert_eq!(cordon_state("cp1").await, (false, false));

    // The Node of a machine that is gone is deleted only once it is not Ready.
    use crate::provision::reset::node::{delete_node_if_not_ready, list_node_summaries};
    for (status, is_kept) in [("True", true), ("Unknown", false)] {
        let patch = json!({ "status": { "conditions": [{ "type": "Ready", "status": status }] } });
        let path = format!("{}/status", node_path("cp1"));
        client.patch(&path, PatchType::Merge, &patch).await.unwrap();
        assert_eq!(
            delete_node_if_not_ready(&client, "cp1").await.is_err(),
            is_kept
        );
        let nodes = list_node_summaries(&client).await.unwrap();
        let node = nodes.iter().find(|node| node.name == "cp1");
        assert_eq!(node.map(|node| node.ready), is_kept.then_some(true));
    }

    // A reset deletes the Node only if the machine has annotated it with the same operation ID.
    let delete = async |operation| {
        crate::provision::reset::node::delete_node_if_marked_reset(&client, "w1", operation).await
    };
    assert!(delete("reset-1").await.is_err());
    let mark = json!({ "metadata": { "annotations": { "machined/reset": "reset-1" } } });
    client
        .patch(&node_path("w1"), PatchType::Merge, &mark)
        .await
        .unwrap();
    assert!(delete("reset-2").await.is_err());
    delete("reset-1").await.unwrap();
    // Deleting a Node that is already gone succeeds.
    delete("reset-1").await.unwrap();
    assert!(client.get::<NodeObject>(&node_path("w1")).await.is_err());
}
