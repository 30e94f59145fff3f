mod real;

use std::sync::Mutex;

use serde_json::Value;

use super::*;
use crate::testing::api_server::ApiServer;

fn pod(change: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p", "namespace": "n"}});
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

#[test]
fn pods_that_belong_to_the_node_stay() {
    let leaves = |pod| leaves(&serde_json::from_value(pod).unwrap());
    assert!(leaves(pod(json!({}))));
    for stays in [
        json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}),
        json!({"metadata": {"ownerReferences": [
            {"kind": "DaemonSet", "name": "d", "apiVersion": "apps/v1", "uid": "u"}]}}),
        json!({"status": {"phase": "Succeeded"}}),
    ] {
        assert!(!leaves(pod(stays.clone())), "{stays}");
    }
}

#[test]
fn only_an_earlier_runs_cordon_is_taken_back() {
    let marked = |boot: &str| BTreeMap::from([(MARK.to_owned(), boot.to_owned())]);
    assert!(cordoned_here(&marked("an earlier one")));
    assert!(cordoned_here(&marked(&boot::run_id())));
    assert!(!cordoned_here(&BTreeMap::new()));
}

async fn told(client: Result<KubeClient, String>, limit: Duration) -> Vec<String> {
    let told = Mutex::new(Vec::new());
    let tell = |message| told.lock().unwrap().push(message);
    drain(client, "cp1", limit, &tell).await;
    told.into_inner().unwrap()
}

#[tokio::test]
async fn an_api_that_is_away_or_silent_holds_nothing_up() {
    let away = Err("/etc/kubernetes/admin.conf: not there".to_owned());
    let said = told(away, Duration::from_secs(60)).await;
    assert_eq!(said, ["left out: /etc/kubernetes/admin.conf: not there"]);
    // A request that is under way when the time is over.
    let api = api(vec![], vec![vec![]]).await;
    tokio::time::pause();
    let said = told(Ok(api.client()), Duration::ZERO).await;
    assert_eq!(said, ["left out: the API does not answer"]);
}

// An API server of a few answers. No pod is no answer.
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
                    Some(Value::Null) => (503, json!({"message": "it is away"})),
                    _ => list(json!(now)),
                }
            }
            ("PATCH", _) => (200, nodes[0].clone()),
            ("GET", "/api/v1") => (
                200,
                json!({"resources": [{"name": "pods/eviction",
                "kind": "Eviction", "namespaced": true, "group": "policy", "version": "v7"}]}),
            ),
            // Its budget holds this one back.
            ("POST", "/api/v1/namespaces/n/pods/held/eviction") => {
                (429, json!({"message": "it would violate the budget"}))
            }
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
    assert_eq!(
        said,
        ["1 pods have to leave: n/p", "done: the pods have left"]
    );
    let asked = api.asked();
    assert_eq!(asked[1], "PATCH /api/v1/nodes/cp1");
    let evicted = "POST /api/v1/namespaces/n/pods/p/eviction";
    assert_eq!(asked.iter().filter(|a| *a == evicted).count(), 2);
}

#[tokio::test]
async fn a_pod_that_stays_is_named_at_the_deadline() {
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let api = api(nodes, vec![vec![pod(json!({}))]]).await;
    let said = told(Ok(api.client()), Duration::from_secs(2)).await;
    assert_eq!(said.last().unwrap(), "its 2 s are over; still here: n/p");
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
            "1 pods have to leave: n/held",
            "cannot evict n/held: it would violate the budget",
            "asks again: it is away",
            "done: the pods have left"
        ]
    );
}

#[tokio::test]
async fn a_lone_node_is_not_cordoned() {
    let api = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    let said = told(Ok(api.client()), Duration::from_secs(60)).await;
    assert_eq!(said, ["left out: there is no other node to take the pods"]);
    assert_eq!(api.asked().len(), 1);
}

#[tokio::test]
async fn a_strict_drain_is_held_by_whatever_keeps_it_from_evicting() {
    let mut drain = Draining {
        strict: true,
        ..Draining::new(Duration::from_secs(60))
    };
    let nodes = vec![node("cp1", json!({})), node("w1", json!({}))];
    let twice = vec![pod(json!({"metadata": {"name": "twice"}}))];
    let answers = api(nodes, vec![vec![Value::Null], twice.clone(), twice, vec![]]).await;
    let refused = ["cannot evict n/twice: it has two budgets"];
    for held in [&["cannot drain: it is away"][..], &refused, &refused, &[]] {
        drain.pass(&Ok(answers.client()), "cp1", &drop).await;
        assert_eq!(drain.seen.held, held);
        assert_eq!(drain.seen.left.is_empty(), held.is_empty());
    }

    let mut drain = Draining {
        strict: true,
        ..Draining::new(Duration::from_secs(60))
    };
    let lone = api(vec![node("cp1", json!({}))], vec![vec![]]).await;
    drain.pass(&Ok(lone.client()), "cp1", &drop).await;
    assert!(drain.seen.left.is_empty() && drain.seen.held.is_empty());
}
