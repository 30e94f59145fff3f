use serde_json::Value;

use super::*;
use crate::testing::api_server::ApiServer;

/// Assigns a pod subnet on a mock API server that lists `nodes` and answers the patch with
/// `patched`.
async fn tried(nodes: Value, patched: (u16, Value)) -> Result<Option<String>, String> {
    let api = ApiServer::start(move |asked| match asked.method.as_str() {
        "GET" => (200, json!({ "items": nodes })),
        _ => patched.clone(),
    })
    .await;
    let cidrs = ["10.244.1.0/24".parse().unwrap()];
    given(&api.client(), "cp2", &cidrs, Instant::now() + SURE).await
}

#[tokio::test]
async fn nobody_is_given_what_another_has_by_now() {
    let node = |name: &str, cidr: &str| json!({ "metadata": { "name": name }, "spec": { "podCIDR": cidr, "podCIDRs": [cidr] } });
    let done = (200, json!({}));
    for (nodes, said) in [
        (json!([node("cp1", "10.244.0.0/24")]), None),
        // Assigning a node its own subnet again is allowed.
        (json!([node("cp2", "10.244.1.0/24")]), None),
        (
            json!([node("cp3", "10.244.1.0/25")]),
            Some("node cp3 now has an overlapping pod subnet"),
        ),
    ] {
        let said = said.map(str::to_owned);
        assert_eq!(tried(nodes, done.clone()).await, Ok(said));
    }
    // A rejection means that the patch was not applied. After a server error, the outcome is
    // unknown.
    let no = |code| (code, json!({ "message": "no" }));
    assert_eq!(tried(json!([]), no(422)).await, Ok(Some("no".to_owned())));
    assert_eq!(tried(json!([]), no(504)).await, Err("no".to_owned()));
}
