mod real;

use std::collections::BTreeMap;

use std::sync::Mutex;

use serde_json::Value;

use super::*;
use crate::kube::cordon::is_cordoned_by_agent;
use crate::testing::api_server::ApiServer;

const DEFAULT: DrainLimits = DrainLimits {
    budget: Duration::from_secs(600),
    on_api_error: OnApiError::Retry,
    ..DrainLimits::BEFORE_KUBELET_RESTART
};
const STRICT: DrainLimits = DrainLimits {
    on_api_error: OnApiError::Hold,
    ..DEFAULT
};

fn pod(change: Value) -> Value {
    let owner = json!({"kind": "ReplicaSet", "controller": true});
    let mut pod = json!({"metadata": {"name": "p", "namespace": "n", "ownerReferences": [owner]}});
    merge(&mut pod, change);
    pod
}

fn node(name: &str, change: Value) -> Value {
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let mut node = json!({"metadata": {"name": name}, "spec": {}, "status": {"conditions": ready}});
    merge(&mut node, change);
    node
}

fn merge(into: &mut Value, change: Value) {
    match (into, change) {
        (Value::Object(into), Value::Object(change)) => {
            for (key, value) in change {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, change) => *into = change,
    }
}

fn facts(change: Value) -> rules::NodePod {
    serde_json::from_value::<pods::PodDrainFields>(pod(change))
        .unwrap()
        .to_planner_pod()
}

#[test]
fn mirror_daemonset_and_finished_pods_are_not_evicted() {
    assert!(facts(json!({})).should_evict());
    for stays in [
        json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
        json!({"metadata": {"ownerReferences": [
            {"kind": "DaemonSet", "name": "d", "apiVersion": "apps/v1", "uid": "u", "controller": true}]}}),
        json!({"status": {"phase": "Succeeded"}}),
    ] {
        assert!(!facts(stays.clone()).should_evict(), "{stays}");
    }
}

#[test]
fn a_toleration_matches_the_cordon_by_key_and_effect() {
    for (toleration, matches) in [
        (json!({"operator": "Exists"}), true),
        (json!({"operator": "Exists", "effect": "NoSchedule"}), true),
        (json!({"key": "node.kubernetes.io/unschedulable"}), true),
        (json!({"operator": "Exists", "effect": "NoExecute"}), false),
        (
            json!({"operator": "Exists", "key": "node.kubernetes.io/not-ready"}),
            false,
        ),
    ] {
        let pod = facts(json!({"spec": {"tolerations": [toleration]}}));
        assert_eq!(pod.tolerates_cordon, matches, "{toleration}");
    }
}

#[test]
fn the_grace_period_of_a_deletion_overrides_the_pods_own() {
    let grace = |change| facts(change).grace.as_secs();
    let spec = json!({"terminationGracePeriodSeconds": 600});
    assert_eq!(grace(json!({})), 30);
    assert_eq!(grace(json!({"spec": spec})), 600);
    assert_eq!(
        grace(json!({"spec": spec, "metadata": {"deletionGracePeriodSeconds": 5}})),
        5
    );
}

#[test]
fn cordon_is_recognized_by_its_annotation_from_any_agent_run() {
    let marked = |boot: &str| BTreeMap::from([(CORDON_ANNOTATION.to_owned(), boot.to_owned())]);
    assert!(is_cordoned_by_agent(&marked("an earlier run")));
    assert!(is_cordoned_by_agent(&marked(&boot::invocation_id())));
    assert!(!is_cordoned_by_agent(&BTreeMap::new()));
}

async fn drain_events(client: Result<KubeClient, KubeError>, limit: Duration) -> Vec<String> {
    let events = Mutex::new(Vec::new());
    let report = |message| events.lock().unwrap().push(message);
    let limits = DrainLimits {
        drain: limit,
        ..DrainLimits::BEFORE_KUBELET_RESTART
    };
    drain(client, "cp1", limits, &report).await;
    events.into_inner().unwrap()
}

#[tokio::test]
async fn drain_before_kubelet_restart_gives_up_at_once_if_the_api_is_unavailable() {
    let unavailable = Err(KubeError::Connect(std::io::Error::other(
        "/etc/kubernetes/admin.conf: not there",
    )));
    let events = drain_events(unavailable, Duration::from_secs(60)).await;
    assert_eq!(
        events,
        [
            "drain gave up after 0 s, because API requests fail: /etc/kubernetes/admin.conf: not there"
        ]
    );
    // The time limit expires while a request is in flight.
    let api = api(vec![], vec![vec![]]).await;
    tokio::time::pause();
    let events = drain_events(Ok(api.client()), Duration::ZERO).await;
    assert_eq!(
        events,
        ["drain gave up after 0 s, because API requests fail: the API server did not respond"]
    );
}

// Starts a mock API server that returns the pod lists in order and repeats the last one. A list
// that starts with `null` produces a 503.
async fn api(nodes: Vec<Value>, pods: Vec<Vec<Value>>) -> ApiServer {
    let pods = Mutex::new(pods);
    ApiServer::start(move |asked| {
        let list = |items: Value| (200, json!({"metadata": {}, "items": items}));
        match (asked.method.as_str(), asked.path.as_str()) {
            ("GET", "/api/v1/nodes") => list(json!(nodes)),
            ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dcp1") => {
                let mut pods = pods.lock().unwrap();
                let now = if pods.len() > 1 {
                    pods.remove(0)
                } else {
                    pods[0].clone()
                };
                match now.first() {
                    Some(Value::Null) => (503, json!({"message": "service unavailable"})),
                    _ => list(json!(now)),
                }
            }
            ("PATCH", _) | ("GET", "/api/v1/nodes/cp1") => (200, nodes[0].clone()),
            ("GET", "/api/v1") => (
                200,
                json!({"resources": [{"name": "pods/eviction",
                "kind": "Eviction", "namespaced": true, "group": "policy", "version": "v7"}]}),
            ),
            // A PodDisruptionBudget blocks this eviction.
            ("POST", "/api/v1/namespaces/n/pods/held/eviction") => {
                (429, json!({"message": "it would violate the budget"}))
            }
            ("GET", "/api/v1/namespaces/n/persistentvolumeclaims/logs") => {
                (200, json!({"spec": {"volumeName": "pv-1"}}))
            }
            ("GET", "/api/v1/persistentvolumes/pv-1") => (
                200,
                json!({"spec": {"csi": {"driver": "d", "volumeHandle": "logs"}}}),
            ),
            ("POST", "/api/v1/namespaces/n/pods/twice/eviction") => {
                (500, json!({"message": "it has two budgets"}))
            }
            _ => (
                201,
                json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}),
            ),
        }
    })
    .await
}

#[tokio::test]
async fn pods_are_evicted_until_none_is_left() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let api = api(
        nodes,
        vec![vec![pod(json!({}))], vec![pod(json!({}))], vec![]],
    )
    .await;
    let events = drain_events(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(
        events,
        ["pods to evict: n/p", "done: all pods were evicted"]
    );
    let asked = api.requests();
    assert_eq!(asked[1], "PATCH /api/v1/nodes/cp1");
    let evicted = "POST /api/v1/namespaces/n/pods/p/eviction";
    assert_eq!(asked.iter().filter(|a| *a == evicted).count(), 1);
}

#[tokio::test]
async fn drain_timeout_names_the_remaining_pods() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let api = api(nodes, vec![vec![pod(json!({}))]]).await;
    let events = drain_events(Ok(api.client()), Duration::from_secs(2)).await;
    let last = events.last().unwrap();
    assert!(
        last.starts_with("drain timed out after ") && last.ends_with("pods still on the node: n/p"),
        "{last}"
    );
}

#[tokio::test]
async fn refused_eviction_is_reported_once_even_if_other_nodes_are_tainted() {
    let full = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let nodes = vec![node("cp1", json!({})), node("w1", full)];
    let held = vec![pod(json!({"metadata": {"name": "held"}}))];
    let unavailable = vec![Value::Null];
    let api = api(nodes, vec![held.clone(), unavailable, held, vec![]]).await;
    let events = drain_events(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(
        events,
        [
            "pods to evict: n/held",
            "cannot evict n/held: it would violate the budget",
            "a Kubernetes API request failed, retrying: service unavailable",
            "done: all pods were evicted"
        ]
    );
}

#[tokio::test]
async fn only_node_of_a_cluster_is_not_cordoned_or_drained() {
    let api = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    let events = drain_events(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(
        events,
        ["skipped: the cluster has no other node that could run the pods"]
    );
    assert_eq!(api.requests().len(), 1);
}

#[tokio::test]
async fn drain_set_to_hold_on_api_errors_reports_them_and_refused_evictions_as_blockers() {
    let mut drain = DrainSession::new(STRICT);
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let twice = vec![pod(json!({"metadata": {"name": "twice"}}))];
    let answers = api(nodes, vec![vec![Value::Null], twice.clone(), twice, vec![]]).await;
    let refused = ["cannot evict n/twice: it has two budgets"];
    for held in [
        &["cannot drain the node: service unavailable"][..],
        &refused,
        &refused,
        &[],
    ] {
        drain.run_pass(&Ok(answers.client()), "cp1", &drop).await;
        assert_eq!(drain.status.held, held);
        assert_eq!(drain.status.is_finished_or_timed_out(), held.is_empty());
    }

    let mut drain = DrainSession::new(STRICT);
    let lone = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    drain.run_pass(&Ok(lone.client()), "cp1", &drop).await;
    assert!(drain.status.is_finished_or_timed_out() && drain.status.held.is_empty());
}

#[tokio::test]
async fn default_drain_retries_api_errors_and_is_blocked_by_refused_evictions() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let twice = vec![pod(json!({"metadata": {"name": "twice"}}))];
    let api = api(nodes, vec![vec![Value::Null], twice]).await;
    let mut drain = DrainSession::new(DEFAULT);
    drain.run_pass(&Ok(api.client()), "cp1", &drop).await;
    assert!(!drain.status.is_finished_or_timed_out());
    drain.run_pass(&Ok(api.client()), "cp1", &drop).await;
    assert_eq!(
        drain.status.held,
        ["cannot evict n/twice: it has two budgets"]
    );
}

#[tokio::test]
async fn drain_waits_for_volumes_to_detach_except_those_of_remaining_pods() {
    let name = |handle: &str| format!("kubernetes.io/csi/d^{handle}");
    let status = json!({"status": {
        "volumesAttached": [{"name": name("attached")}, {"name": name("logs")}],
        "volumesInUse": [name("in-use"), name("logs")],
    }});
    let daemon = pod(json!({
        "metadata": {"ownerReferences": [{"kind": "DaemonSet", "controller": true}]},
        "spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "logs"}}]},
    }));
    let api = api(
        vec![node("cp1", status), node("w1", json!({}))],
        vec![vec![daemon]],
    )
    .await;
    let mut drain = DrainSession::new(DEFAULT);
    drain.run_pass(&Ok(api.client()), "cp1", &drop).await;
    assert_eq!(drain.status.volumes, [name("attached"), name("in-use")]);
    assert!(!drain.status.is_finished_or_timed_out());
}

#[tokio::test]
async fn drain_preview_warns_about_data_loss_and_changes_nothing() {
    let bare = pod(
        json!({"metadata": {"ownerReferences": []}, "spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
    );
    let api = api(
        vec![node("cp1", json!({})), node("w1", json!({}))],
        vec![vec![bare]],
    )
    .await;
    let preview = preview(&api.client(), "cp1", DEFAULT.max_grace)
        .await
        .unwrap();
    assert_eq!(preview.pods, ["n/p"]);
    assert_eq!(
        preview.warnings,
        [
            "the drain evicts pods without a controller, which are not recreated: n/p",
            "the drain evicts pods that lose their emptyDir data: n/p"
        ]
    );
    assert!(
        api.requests()
            .iter()
            .all(|request| request.starts_with("GET "))
    );
}
