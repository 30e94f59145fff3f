use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::*;
use crate::kube::resource::DiscoveryCache;
use crate::testing::api_server::ApiServer;
use crate::testing::within;

fn status(code: u16, message: &str) -> (u16, Value) {
    let status = json!({ "kind": "Status", "status": "Failure", "message": message, "code": code });
    (code, status)
}

#[tokio::test]
async fn sequential_requests_reuse_one_connection() {
    let api = ApiServer::start(|asked| (200, json!({ "path": asked.path }))).await;
    let client = api.client();
    for number in 0..5 {
        let path = format!("/api/v1/nodes?n={number}");
        let response: Value = client.get(&path).await.unwrap();
        assert_eq!(response["path"], path);
    }
    assert_eq!(api.connections(), 1);
    let at_once = (0..10).map(|_| client.check_get_succeeds("/readyz"));
    let all = futures_util::future::join_all(at_once).await;
    assert!(all.iter().all(Result::is_ok), "{all:?}");
    let idle = client.0.idle.lock().unwrap().len();
    assert!(idle <= MAX_IDLE_CONNECTIONS, "{idle}");
}

#[tokio::test]
async fn client_reconnects_when_an_idle_connection_was_closed() {
    let api = ApiServer::start_with(|_| (200, stream::iter([Bytes::from("{}")]).boxed()));
    let api = api.await;
    let client = api.client();
    client.check_get_succeeds("/").await.unwrap();
    api.hang_up();
    // The request must succeed whether or not the client has noticed the close yet.
    client.check_get_succeeds("/").await.unwrap();
    assert_eq!(api.connections(), 2);
}

#[tokio::test]
async fn errors_distinguish_api_rejection_tls_failure_and_refused_connection() {
    let api = ApiServer::start(|asked| match (asked.method.as_str(), asked.path.as_str()) {
        ("GET", "/api/v1/nodes/a%2Fb") => status(404, "nodes \"a/b\" not found"),
        _ => (500, json!("[-]etcd failed")),
    })
    .await;
    let client = api.client();
    let path = format!("/api/v1/nodes/{}", percent_encode("a/b"));
    let why = client.get::<Value>(&path).await.unwrap_err();
    assert!(
        matches!(why, KubeError::Refused { code: 404, .. }),
        "{why:?}"
    );
    assert_eq!(why.to_string(), "nodes \"a/b\" not found");
    let why = client.check_get_succeeds("/readyz").await.unwrap_err();
    assert_eq!(why.to_string(), "\"[-]etcd failed\"");
    assert!(!why.is_connection_refused());

    let anonymous = api.client_with(None);
    let why = anonymous.check_get_succeeds("/readyz").await.unwrap_err();
    assert!(!matches!(why, KubeError::Refused { .. }), "{why:?}");

    api.stop();
    let gone = async {
        loop {
            match api.client().check_get_succeeds("/readyz").await {
                Err(why) if why.is_connection_refused() => break,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    within(
        Duration::from_secs(20),
        "the connection to be refused",
        gone,
    )
    .await;
}

#[tokio::test]
async fn watch_reassembles_split_events_and_ends_with_the_connection() {
    let parts = [
        "{\"type\":\"ADDED\",\"obj",
        "ect\":1}\n{\"type\":\"MODIFIED\",",
        "\"object\":2}\n",
    ];
    let api = ApiServer::start_with(move |asked| {
        let path = &asked.path;
        assert!(
            path.starts_with("/api/v1/nodes?watch=true&resourceVersion=7&"),
            "{path}"
        );
        let parts = stream::iter(parts.map(Bytes::from)).then(async |part| {
            // The delay makes each chunk arrive separately.
            tokio::time::sleep(Duration::from_millis(20)).await;
            part
        });
        (200, parts.chain(stream::pending()).boxed())
    })
    .await;
    let client = api.client();
    let mut watch = std::pin::pin!(client.watch::<u32>("/api/v1/nodes", "7").await.unwrap());
    for (kind, object) in [("ADDED", 1), ("MODIFIED", 2)] {
        let event = within(Duration::from_secs(10), "an event", watch.next()).await;
        let event = event.unwrap();
        assert_eq!((event.kind.as_str(), event.object), (kind, object));
    }
    api.hang_up();
    let end = within(
        Duration::from_secs(10),
        "the end of the watch",
        watch.next(),
    )
    .await;
    assert!(end.is_none(), "{end:?}");
}

#[tokio::test]
async fn rejected_watch_returns_the_api_server_message() {
    let api = ApiServer::start(|_| status(410, "too old")).await;
    let why = api
        .client()
        .watch::<Value>("/api/v1/nodes", "7")
        .await
        .err();
    assert_eq!(why.unwrap().to_string(), "too old");
}

#[tokio::test]
async fn patch_requests_set_the_content_type_of_their_patch_kind() {
    let asked = std::sync::Arc::new(Mutex::new(Vec::new()));
    let log = std::sync::Arc::clone(&asked);
    let api = ApiServer::start(move |asked| {
        let body = String::from_utf8(asked.body.to_vec()).unwrap();
        log.lock()
            .unwrap()
            .push(format!("{} {body}", asked.content_type));
        (200, json!({}))
    })
    .await;
    let client = api.client();
    let body = json!({ "spec": null });
    for patch in [PatchType::Apply, PatchType::Merge] {
        client.patch("/api/v1/nodes/a", patch, &body).await.unwrap();
    }
    let expected = [
        "application/apply-patch+yaml {\"spec\":null}",
        "application/merge-patch+json {\"spec\":null}",
    ];
    assert_eq!(*asked.lock().unwrap(), expected);
}

#[tokio::test]
async fn object_paths_are_resolved_through_cached_api_discovery() {
    let api = ApiServer::start(|asked| {
        let resource = |name: &str, kind: &str, namespaced: bool| {
            json!({ "name": name, "kind": kind, "namespaced": namespaced })
        };
        let resources = match asked.path.as_str() {
            "/api/v1" => json!([
                resource("nodes", "Node", false),
                resource("pods/status", "Pod", true),
                resource("pods", "Pod", true),
            ]),
            "/apis/example.org/v1" => json!([resource("oxen", "Ox", true)]),
            _ => return status(404, "the server could not find the requested resource"),
        };
        (200, json!({ "resources": resources }))
    })
    .await;
    let (client, mut resources) = (api.client(), DiscoveryCache::default());
    let object = |version: &str, kind: &str, namespace: Option<&str>| {
        let metadata = json!({ "name": "system:a", "namespace": namespace });
        json!({ "apiVersion": version, "kind": kind, "metadata": metadata })
    };
    for (object, path) in [
        (object("v1", "Node", None), "/api/v1/nodes/system:a"),
        (
            object("v1", "Pod", Some("n")),
            "/api/v1/namespaces/n/pods/system:a",
        ),
        (
            object("example.org/v1", "Ox", None),
            "/apis/example.org/v1/namespaces/default/oxen/system:a",
        ),
    ] {
        assert_eq!(resources.object_path(&client, &object).await.unwrap(), path);
    }
    assert_eq!(
        api.requests().len(),
        2,
        "discovery must run once per API group: {:?}",
        api.requests()
    );
    for (version, kind) in [("v1", "Ox"), ("example.org/v2", "Ox")] {
        let why = resources
            .object_path(&client, &object(version, kind, None))
            .await;
        let expected = format!("the cluster does not serve kind {kind} in API version {version}");
        assert_eq!(why.unwrap_err().to_string(), expected);
    }
    // An unknown kind repeats the discovery, because it may have been defined since.
    assert_eq!(api.requests().len(), 4, "{:?}", api.requests());
}
