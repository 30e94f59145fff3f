mod real;

use std::collections::BTreeMap;

use std::sync::Mutex;

use serde_json::Value;

use super::*;
use crate::kube::cordon::cordoned_here;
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
    serde_json::from_value::<pods::DrainPod>(pod(change))
        .unwrap()
        .facts()
}

#[test]
fn pods_that_belong_to_the_node_stay() {
    assert!(facts(json!({})).is_evicted());
    for stays in [
        json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
        json!({"metadata": {"ownerReferences": [
            {"kind": "DaemonSet", "name": "d", "apiVersion": "apps/v1", "uid": "u", "controller": true}]}}),
        json!({"status": {"phase": "Succeeded"}}),
    ] {
        assert!(!facts(stays.clone()).is_evicted(), "{stays}");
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
fn only_an_earlier_runs_cordon_is_taken_back() {
    let marked = |boot: &str| BTreeMap::from([(MARK.to_owned(), boot.to_owned())]);
    assert!(cordoned_here(&marked("an earlier run")));
    assert!(cordoned_here(&marked(&boot::run_id())));
    assert!(!cordoned_here(&BTreeMap::new()));
}

async fn told(client: Result<KubeClient, String>, limit: Duration) -> Vec<String> {
    let told = Mutex::new(Vec::new());
    let tell = |message| told.lock().unwrap().push(message);
    let limits = DrainLimits {
        drain: limit,
        ..DrainLimits::BEFORE_KUBELET_RESTART
    };
    drain(client, "cp1", limits, &tell).await;
    told.into_inner().unwrap()
}

#[tokio::test]
async fn an_unreachable_api_does_not_delay_a_kubelet_restart() {
    let away = Err("/etc/kubernetes/admin.conf: not there".to_owned());
    let said = told(away, Duration::from_secs(60)).await;
    assert_eq!(
        said,
        ["drain gave up after 0 s, because API requests fail: /etc/kubernetes/admin.conf: not there"]
    );
    // The time limit expires while a request is in flight.
    let api = api(vec![], vec![vec![]]).await;
    tokio::time::pause();
    let said = told(Ok(api.client()), Duration::ZERO).await;
    assert_eq!(
        said,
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
    let said = told(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(said, ["pods to evict: n/p", "done: all pods were evicted"]);
    let asked = api.asked();
    assert_eq!(asked[1], "PATCH /api/v1/nodes/cp1");
    let evicted = "POST /api/v1/namespaces/n/pods/p/eviction";
    assert_eq!(asked.iter().filter(|a| *a == evicted).count(), 1);
}

#[tokio::test]
async fn a_pod_that_stays_is_named_at_the_deadline() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let api = api(nodes, vec![vec![pod(json!({}))]]).await;
    let said = told(Ok(api.client()), Duration::from_secs(2)).await;
    let last = said.last().unwrap();
    assert!(
        last.starts_with("drain timed out after ") && last.ends_with("pods still on the node: n/p"),
        "{last}"
    );
}

#[tokio::test]
async fn why_a_pod_may_not_leave_is_said_once_also_where_it_has_nowhere_to_go() {
    let full = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let nodes = vec![node("cp1", json!({})), node("w1", full)];
    let held = vec![pod(json!({"metadata": {"name": "held"}}))];
    let away = vec![Value::Null];
    let api = api(nodes, vec![held.clone(), away, held, vec![]]).await;
    let said = told(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(
        said,
        [
            "pods to evict: n/held",
            "cannot evict n/held: it would violate the budget",
            "API request failed, retrying: service unavailable",
            "done: all pods were evicted"
        ]
    );
}

#[tokio::test]
async fn a_lone_node_is_not_cordoned() {
    let api = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    let said = told(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(said, ["skipped: the cluster has no other node that could run the pods"]);
    assert_eq!(api.asked().len(), 1);
}

#[tokio::test]
async fn a_strict_drain_is_held_by_whatever_keeps_it_from_evicting() {
    let mut drain = Draining::new(STRICT);
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let twice = vec![pod(json!({"metadata": {"name": "twice"}}))];
    let answers = api(nodes, vec![vec![Value::Null], twice.clone(), twice, vec![]]).await;
    let refused = ["cannot evict n/twice: it has two budgets"];
    for held in [&["cannot drain: service unavailable"][..], &refused, &refused, &[]] {
        drain.pass(&Ok(answers.client()), "cp1", &drop).await;
        assert_eq!(drain.seen.held, held);
        assert_eq!(drain.seen.is_over(), held.is_empty());
    }

    let mut drain = Draining::new(STRICT);
    let lone = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    drain.pass(&Ok(lone.client()), "cp1", &drop).await;
    assert!(drain.seen.is_over() && drain.seen.held.is_empty());
}

#[tokio::test]
async fn outside_rollouts_errors_are_retried_and_every_refusal_holds() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let twice = vec![pod(json!({"metadata": {"name": "twice"}}))];
    let api = api(nodes, vec![vec![Value::Null], twice]).await;
    let mut drain = Draining::new(DEFAULT);
    drain.pass(&Ok(api.client()), "cp1", &drop).await;
    assert!(!drain.seen.is_over());
    drain.pass(&Ok(api.client()), "cp1", &drop).await;
    assert_eq!(
        drain.seen.held,
        ["cannot evict n/twice: it has two budgets"]
    );
}

#[tokio::test]
async fn the_drain_waits_for_all_volumes_but_those_of_remaining_pods() {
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
    let mut drain = Draining::new(DEFAULT);
    drain.pass(&Ok(api.client()), "cp1", &drop).await;
    assert_eq!(drain.seen.volumes, [name("attached"), name("in-use")]);
    assert!(!drain.seen.is_over());
}

#[tokio::test]
async fn a_preview_names_what_pods_lose_and_changes_nothing() {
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
            "pods without a controller, which are not recreated: n/p",
            "pods that lose their emptyDir data: n/p"
        ]
    );
    assert!(
        api.asked()
            .iter()
            .all(|request| request.starts_with("GET "))
    );
}
