mod real;

use std::sync::Mutex;

use serde_json::json;

use super::*;
use crate::testing::api_server::ApiServer;

#[test]
fn lease_holder_must_match_the_whole_machine_name() {
    assert!(is_holder_on_host("cp1_b2f0", "cp1"));
    for other in ["cp2_b2f0", "cp10_b2f0", "cp1", ""] {
        assert!(!is_holder_on_host(other, "cp1"), "{other}");
    }
}

#[tokio::test]
async fn wait_for_pods_to_stop_fails_early_if_kubelet_is_not_running() {
    use std::future::{pending, ready};
    let why = wait_unless_kubelet_stops(pending(), ready(()))
        .await
        .unwrap_err();
    assert!(why.to_string().contains("kubelet"), "{why}");
    wait_unless_kubelet_stops(ready(Ok(())), ready(()))
        .await
        .unwrap();
}

#[tokio::test]
async fn detects_whether_a_local_port_is_open() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    assert!(may_be_listening_on_localhost(port).await);
    drop(listener);
    assert!(!may_be_listening_on_localhost(port).await);
}

#[tokio::test]
async fn unreadable_leader_lease_is_an_error_but_release_of_the_next_is_still_attempted() {
    // Reading the first lease fails. The second lease has changed by the time it is released.
    let asked = std::sync::Arc::new(Mutex::new(Vec::new()));
    let log = std::sync::Arc::clone(&asked);
    let api = ApiServer::start(move |asked| {
        let name = asked.path.rsplit('/').next().unwrap_or_default().to_owned();
        log.lock().unwrap().push(format!("{} {name}", asked.method));
        match (asked.method.as_str(), name.as_str()) {
            ("GET", "kube-scheduler") => (
                200,
                json!({ "metadata": { "resourceVersion": "7" }, "spec": { "holderIdentity": "cp1_a" } }),
            ),
            ("PATCH", _) => (409, json!({ "message": "changed" })),
            _ => (500, json!({ "message": "no etcd" })),
        }
    })
    .await;
    let error = release_controller_leases(Ok(api.client()), "cp1")
        .await
        .unwrap_err();
    let message = error.to_string();
    assert!(
        message.starts_with("cannot release lease kube-controller-manager: ")
            && message.contains("no etcd"),
        "{message}"
    );
    assert_eq!(
        *asked.lock().unwrap(),
        [
            "GET kube-controller-manager",
            "GET kube-scheduler",
            "PATCH kube-scheduler"
        ]
    );
}
