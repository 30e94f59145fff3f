use serde_json::Value;

use super::*;
use crate::testing::api_server::ApiServer;

/// Assigns a pod subnet on a mock API server that lists `nodes` and answers the patch with
/// `patched`.
async fn assign_on_mock(nodes: Value, patched: (u16, Value)) -> Result<Option<String>, String> {
    let api = ApiServer::start(move |request| match request.method.as_str() {
        "GET" => (200, json!({ "items": nodes })),
        _ => patched.clone(),
    })
    .await;
    let cidrs = ["10.244.1.0/24".parse().unwrap()];
    try_assign(
        &api.client(),
        "cp2",
        &cidrs,
        Instant::now() + LEASE_SAFE_PERIOD,
    )
    .await
    .map_err(|e| e.to_string())
}

#[tokio::test]
async fn pod_subnet_is_not_assigned_if_it_overlaps_another_nodes() {
    let node = |name: &str, cidr: &str| json!({ "metadata": { "name": name }, "spec": { "podCIDR": cidr, "podCIDRs": [cidr] } });
    let done = (200, json!({}));
    for (nodes, refusal) in [
        (json!([node("cp1", "10.244.0.0/24")]), None),
        // Assigning a node its own subnet again is allowed.
        (json!([node("cp2", "10.244.1.0/24")]), None),
        (
            json!([node("cp3", "10.244.1.0/25")]),
            Some("node cp3 now has an overlapping pod subnet"),
        ),
    ] {
        let refusal = refusal.map(str::to_owned);
        assert_eq!(assign_on_mock(nodes, done.clone()).await, Ok(refusal));
    }
    // A rejection means that the patch was not applied. After a server error, the outcome is
    // unknown.
    let no = |code| (code, json!({ "message": "no" }));
    assert_eq!(
        assign_on_mock(json!([]), no(422)).await,
        Ok(Some("no".to_owned()))
    );
    assert_eq!(
        assign_on_mock(json!([]), no(504)).await,
        Err("no".to_owned())
    );
}
