use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::testing::api_server::ApiServer;
use crate::testing::within;

const VALID_CSR: &[u8] = include_bytes!("../tests/real/serving/right.csr");

fn csr(name: &str, request: &str, conditions: Value) -> Value {
    json!({
        "metadata": {
            "name": name, "uid": format!("uid of {name}"), "resourceVersion": "7",
            "creationTimestamp": "2026-01-02T03:04:05Z",
        },
        "spec": {
            "signerName": KUBELET_SERVING_SIGNER, "request": request, "usages": ["server auth"],
            "username": "system:node:w1", "groups": ["system:nodes"],
        },
        "status": { "conditions": conditions },
    })
}

fn condition(kind: &str) -> Value {
    json!([{ "type": kind, "status": "True" }])
}

#[test]
fn only_undecided_kubelet_serving_csrs_are_pending() {
    let open = |value: Value| Csr::deserialize(value).unwrap().is_pending();
    assert!(open(csr("a", "", json!([]))));
    for kind in ["Approved", "Denied", "Failed"] {
        assert!(!open(csr("a", "", condition(kind))), "{kind}");
    }
    let mut issued = csr("a", "", json!([]));
    issued["status"]["certificate"] = "LS0t".into();
    assert!(!open(issued));
    let mut other = csr("a", "", json!([]));
    other["spec"]["signerName"] = "kubernetes.io/kube-apiserver-client-kubelet".into();
    assert!(!open(other));
}

#[test]
fn csr_is_parsed_or_reported_unreadable_with_a_reason() {
    let observe = |request: &str| {
        let csr = csr("a", request, json!([]));
        Csr::deserialize(csr).unwrap().into_request()
    };
    let valid = observe(&BASE64.encode(VALID_CSR));
    assert_eq!((&*valid.uid, valid.made), ("uid of a", 1_767_323_045));
    let contents = valid.asks.seen().unwrap();
    assert_eq!(contents.common_names, ["system:node:w1"]);
    let long = BASE64.encode(&[b'x'; MAX_REQUEST_LEN]);
    for (request, expected) in [
        ("", "cannot parse the certificate signing request: "),
        ("%", "the CSR's spec.request is not base64-encoded text"),
        (
            &BASE64.encode(&[0xff]),
            "the CSR's spec.request is not base64-encoded text",
        ),
        (
            &BASE64.encode(b"x"),
            "cannot parse the certificate signing request: ",
        ),
        (&long, "the request is longer than"),
    ] {
        match observe(request).asks {
            Probe::Unreadable(why) => assert!(why.starts_with(expected), "{why}"),
            other => panic!("{request}: {other:?}"),
        }
    }
}

#[test]
fn reported_csr_decline_reason_is_forgotten_once_the_user_has_no_pending_csr() {
    let reported = ReportedCsrDeclineReasons::default();
    let one = KubeletServingCsr {
        username: "alice".to_owned(),
        ..KubeletServingCsr::default()
    };
    reported.record_reported_reason("alice", "why");
    reported.record_reported_reason("bob", "why");
    assert_eq!(
        reported
            .prune_and_list_reported_reasons(&Probe::Absent)
            .len(),
        2
    );
    let left = reported.prune_and_list_reported_reasons(&Probe::Seen([one].into()));
    assert_eq!(left.keys().collect::<Vec<_>>(), ["alice"]);
    assert_eq!(
        reported
            .prune_and_list_reported_reasons(&Probe::Seen([].into()))
            .len(),
        0
    );
}

#[tokio::test]
async fn watch_keeps_the_list_of_pending_csrs_up_to_date() {
    let list = json!({
        "metadata": { "resourceVersion": "3" },
        "items": [csr("a", "", json!([])), csr("done", "", condition("Approved"))],
    });
    let event = |kind: &str, object: Value| {
        let event = json!({ "type": kind, "object": object });
        Bytes::from(format!("{event}\n"))
    };
    let events = [
        event("ADDED", csr("b", "", json!([]))),
        event("MODIFIED", csr("a", "", condition("Denied"))),
        // Not a change: this request was not pending before, and is not now.
        event("MODIFIED", csr("done", "", condition("Approved"))),
        event("DELETED", csr("b", "", json!([]))),
    ];
    let api = ApiServer::start_with(move |request| {
        let of = "fieldSelector=spec.signerName%3Dkubernetes.io%2Fkubelet-serving&";
        assert!(
            request.path.starts_with(&format!("{CSRS_PATH}?{of}")),
            "{}",
            request.path
        );
        if request.path.contains("watch=true") {
            (200, stream::iter(events.clone()).boxed())
        } else {
            (200, stream::iter([Bytes::from(list.to_string())]).boxed())
        }
    })
    .await;
    let known = WatchCache::default();
    let names = || {
        let all: Option<Arc<[KubeletServingCsr]>> = known.all();
        all.map(|all| all.iter().map(|one| one.name.clone()).collect::<Vec<_>>())
    };
    assert_eq!(names(), None);
    {
        let client = api.client();
        let mut updates = std::pin::pin!(watch_csrs(&client, &known).await.unwrap());
        for expected in [&["a"][..], &["a", "b"], &["b"], &[]] {
            let one = within(Duration::from_secs(10), "news", updates.next()).await;
            assert_eq!(one, Some(()));
            assert_eq!(names().unwrap(), expected);
        }
        let end = within(
            Duration::from_secs(10),
            "the end of the watch",
            updates.next(),
        )
        .await;
        assert_eq!(end, None);
    }
    assert_eq!(
        names(),
        None,
        "the list must be cleared when the watch ends"
    );
    assert_eq!(api.requests().len(), 2);
}

/// Approves CSR `a` on a mock API server that answers GET with `stored` and PATCH with the status
/// `change`. Returns the result and the number of patches.
async fn approve_on_mock_server(
    stored: (u16, Value),
    change: u16,
) -> (Result<bool, KubeError>, usize) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let api = ApiServer::start(move |request| match request.method.as_str() {
        "GET" => stored.clone(),
        _ => {
            assert_eq!(request.path, format!("{CSRS_PATH}/a/approval"));
            counted.fetch_add(1, Ordering::SeqCst);
            let patch: Value = serde_json::from_slice(&request.body).unwrap();
            assert_eq!(patch["metadata"]["resourceVersion"], "7");
            assert_eq!(patch["status"]["conditions"][1]["type"], "Approved");
            (change, json!({ "kind": "Status", "message": "no" }))
        }
    })
    .await;
    let done = approve(&api.client(), "a", "uid of a", "w1").await;
    (done, count.load(Ordering::SeqCst))
}

#[tokio::test]
async fn approval_skips_a_csr_that_was_denied_deleted_or_recreated_with_another_uid() {
    let open = || csr("a", "", condition("Theirs"));
    let mut recreated = open();
    recreated["metadata"]["uid"] = "another".into();
    let decided = csr("a", "", condition("Denied"));
    let gone = json!({ "kind": "Status", "message": "not found" });
    for (stored, change, expected, changes) in [
        ((200, open()), 200, true, 1),
        ((200, open()), 409, false, 1),
        ((200, open()), 404, true, 1),
        ((200, decided), 200, true, 0),
        ((200, recreated), 200, false, 0),
        ((404, gone), 200, true, 0),
    ] {
        let (done, count) = approve_on_mock_server(stored.clone(), change).await;
        assert_eq!((done.unwrap(), count), (expected, changes), "{stored:?}");
    }
    let (refused, _) = approve_on_mock_server((200, open()), 403).await;
    assert_eq!(refused.unwrap_err().to_string(), "no");
}
