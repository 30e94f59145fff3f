//! Tests the taint that keeps workloads off a node until its CoreDNS pod is ready, against a real
//! API server. Run them with `just adapters`.

use machine_plan::health::probe::Probe;
use machine_plan::render::DNS_NOT_READY_TAINT;
use serde_json::json;

use super::NODE;
use crate::kube::PatchType;
use crate::testing::control_plane::{ControlPlane, stdout_of};

#[tokio::test]
async fn dns_readiness_counts_only_coredns_on_this_node_and_untaint_keeps_other_taints() {
    let cluster = ControlPlane::start().await;
    let (kube, access) = (&cluster.kube, &cluster.access);
    let client = kube.client(access).unwrap();
    let node = |name: &str| {
        json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name }, "spec": { "taints": [
            { "key": DNS_NOT_READY_TAINT, "effect": "NoSchedule" },
            { "key": "theirs", "value": "stays", "effect": "NoExecute" },
        ] } })
    };
    let pod = |name: &str, app: &str, on: &str| {
        json!({ "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "namespace": "kube-system", "labels": { "k8s-app": app } },
            "spec": {
                "nodeName": on, "automountServiceAccountToken": false,
                "containers": [{ "name": "main", "image": "none" }],
            },
        })
    };
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": { "name": "default", "namespace": "kube-system" } });
    let items = json!([
        node(NODE),
        node("w1"),
        account,
        pod("here", "kube-dns", NODE),
        pod("there", "kube-dns", "w1"),
        pod("another", "kube-proxy", NODE),
    ]);
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    stdout_of(cluster.kubectl(&["create", "-f", "-"], &list.to_string()));
    let observe = async || match kube.observe_node(access, NODE).await {
        Probe::Seen(node) => node,
        other => panic!("{other:?}"),
    };
    let ready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
    for (name, expected) in [
        ("there", Probe::Absent),
        ("another", Probe::Absent),
        ("here", Probe::Seen(())),
    ] {
        let path = format!("/api/v1/namespaces/kube-system/pods/{name}/status");
        client.patch(&path, PatchType::Merge, &ready).await.unwrap();
        assert_eq!(observe().await.dns, expected, "{name}");
    }

    for _ in 0..2 {
        kube.untaint(access, NODE, DNS_NOT_READY_TAINT)
            .await
            .unwrap();
        let taints = observe().await.taints;
        assert!(
            taints.iter().all(|(key, ..)| key != DNS_NOT_READY_TAINT),
            "{taints:?}"
        );
        let theirs = ("theirs", "stays", "NoExecute");
        let mut found = taints.iter();
        assert!(found.any(|(k, v, e)| (k.as_str(), v.as_str(), e.as_str()) == theirs));
    }
    let why = kube
        .untaint(access, "gone", DNS_NOT_READY_TAINT)
        .await
        .unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot untaint node gone: nodes \"gone\" not found"
    );
}
