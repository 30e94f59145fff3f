use std::sync::{Arc, Mutex};

use super::*;
use crate::testing::api_server::ApiServer;

#[test]
fn only_own_lease_is_released_and_only_at_the_observed_version() {
    let lease = |holder: &str| json!({ "metadata": { "resourceVersion": "7" }, "spec": { "holderIdentity": holder } });
    let ours = |holder: &str| holder == "cp1_b2f0";
    let patch = release_patch(&lease("cp1_b2f0"), ours).unwrap();
    assert_eq!(patch["metadata"]["resourceVersion"], "7");
    assert_eq!(patch["spec"]["holderIdentity"], Value::Null);
    for other in ["cp2_b2f0", "cp10_b2f0", "cp1", ""] {
        assert_eq!(release_patch(&lease(other), ours), None, "{other}");
    }
    assert_eq!(release_patch(&json!({ "spec": {} }), ours), None);
}

/// Tries to acquire a lease that has this holder. Returns the result and the requests that were
/// sent.
async fn try_acquire(holder: Option<&'static str>) -> (Result<(), String>, Vec<String>) {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&asked);
    let api = ApiServer::start(move |asked| {
        let place = asked.path.rsplit('/').next().unwrap_or_default().to_owned();
        let mut log = log.lock().unwrap();
        let again = log.contains(&format!("POST {place}"));
        log.push(format!("{} {place}", asked.method));
        let not_found = (404, json!({ "message": "not found" }));
        match (asked.method.as_str(), place.as_str(), holder) {
            ("GET", _, None) => not_found,
            // The namespace does not exist at first.
            ("POST", "leases", _) if !again => not_found,
            ("GET", _, Some(holder)) => (
                200,
                json!({ "metadata": { "resourceVersion": "7" }, "spec": { "holderIdentity": holder } }),
            ),
            _ => (200, json!({})),
        }
    })
    .await;
    let result = acquire_lease(&api.client(), "kube-controller-manager", "cp1").await;
    let asked = asked.lock().unwrap().clone();
    (result.map_err(|e| e.to_string()), asked)
}

#[tokio::test]
async fn lease_is_acquired_if_missing_free_or_ours_and_refused_if_another_holds_it() {
    let get = "GET kube-controller-manager";
    let patch = "PATCH kube-controller-manager";
    let created = [get, "POST leases", "POST namespaces", "POST leases"];
    assert_eq!(
        try_acquire(None).await,
        (Ok(()), created.map(str::to_owned).to_vec())
    );
    for free in ["", "cp1_machined"] {
        let asked = vec![get.to_owned(), patch.to_owned()];
        assert_eq!(try_acquire(Some(free)).await, (Ok(()), asked), "{free}");
    }
    for other in ["cp1_b2f0", "cp2_machined"] {
        let why = format!("lease kube-controller-manager is held by {other}");
        assert_eq!(
            try_acquire(Some(other)).await,
            (Err(why), vec![get.to_owned()])
        );
    }
}
