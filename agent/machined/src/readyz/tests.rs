use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use machine_node::testing::api_server::ApiServer;
use tokio::sync::Notify;

use super::*;

/// Much longer than the test's own timeout, so a check that misses a hang makes the test fail.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);

fn test_settings() -> ReadyzOptions {
    ReadyzOptions {
        server: ([127, 0, 0, 1], 0).into(),
        interval: Duration::from_millis(50),
        timeout: LONG_TIMEOUT,
    }
}

/// Checks a previously fast server that answers `/readyz` only after it has received the `/version`
/// liveness request.
async fn check_slow_server() -> Readiness {
    let version_requested = Arc::new(Notify::new());
    let api = ApiServer::start_with(move |request| match request.path.as_str() {
        "/version" => {
            version_requested.notify_one();
            (200, stream::iter([Bytes::from("ok")]).boxed())
        }
        _ => {
            let version_requested = Arc::clone(&version_requested);
            let late = async move {
                version_requested.notified().await;
                Bytes::from("ok")
            };
            (200, stream::once(late).boxed())
        }
    })
    .await;
    let mut pace = LatencyEstimate(Duration::from_millis(5));
    let (settings, mut client) = (test_settings(), Some(api.client()));
    let hang_timeout = pace.hang_timeout(&settings);
    let request = probe_readiness(&settings, &mut client, &mut pace, hang_timeout, || None);
    let readiness = timeout(Duration::from_secs(60), request).await.unwrap();
    assert_eq!(api.requests(), ["GET /readyz", "GET /version"]);
    readiness
}

#[tokio::test]
async fn slow_api_server_that_answers_version_is_ready_but_a_hung_one_is_unreachable() {
    // This server answers `/readyz` only after the hang timeout, but it responds to the liveness
    // request.
    assert_eq!(check_slow_server().await, Readiness::Ready);

    // This server accepts connections but never responds.
    let hangs = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = ApiServer::start(|_| (200, serde_json::Value::Null)).await;
    let client = api.client_at(hangs.local_addr().unwrap().port());
    let (mut connection, mut pace) = (Some(client), LatencyEstimate(Duration::from_millis(5)));
    let settings = test_settings();
    let hang_timeout = pace.hang_timeout(&settings);
    let request = probe_readiness(&settings, &mut connection, &mut pace, hang_timeout, || None);
    let readiness = timeout(Duration::from_secs(60), request).await;
    assert_eq!(readiness.unwrap(), Readiness::Unreachable);
    assert!(connection.is_none());
    // An unanswered request does not affect the response time estimate.
    assert_eq!(pace.0, Duration::from_millis(5));
}

#[tokio::test]
async fn api_server_on_saturated_cpus_gets_more_time_but_not_forever() {
    let check = async |delay: Duration, idle_time: IdleTimeSource| {
        let api = ApiServer::start_with(move |_| {
            let late = async move {
                tokio::time::sleep(delay).await;
                Bytes::from("ok")
            };
            (200, stream::once(late).boxed())
        })
        .await;
        let (settings, mut client) = (test_settings(), Some(api.client()));
        let (mut pace, wait) = (LatencyEstimate(Duration::ZERO), Duration::from_millis(20));
        probe_readiness(&settings, &mut client, &mut pace, wait, idle_time).await
    };
    let (slow, never_idle) = (Duration::from_secs(1), || Some(Duration::ZERO));
    assert_eq!(check(slow, || None).await, Readiness::Unreachable);
    assert_eq!(check(slow, never_idle).await, Readiness::Ready);
    assert_eq!(
        check(LONG_TIMEOUT, never_idle).await,
        Readiness::Unreachable
    );
}

#[tokio::test]
async fn refused_connections_do_not_change_the_response_time_estimate() {
    let api = ApiServer::start(|_| (200, serde_json::Value::Null)).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let (settings, mut pace) = (test_settings(), LatencyEstimate::new(LONG_TIMEOUT));
    let before = pace.0;
    for _ in 0..10 {
        let mut connection = Some(api.client_at(port));
        let readiness = probe_readiness(
            &settings,
            &mut connection,
            &mut pace,
            settings.timeout,
            || None,
        )
        .await;
        assert_eq!(readiness, Readiness::Unreachable);
    }
    assert_eq!(pace.0, before);
}

#[tokio::test]
async fn closed_connection_starts_the_next_check_at_once() {
    let api = ApiServer::start(|_| (200, serde_json::Value::Null)).await;
    let client = api.client();
    client.check_get_succeeds("/readyz").await.unwrap();
    assert!(!wait_for_next_check(Duration::from_millis(20), Some(&client)).await);

    let waiting = timeout(
        Duration::from_secs(60),
        wait_for_next_check(LONG_TIMEOUT, Some(&client)),
    );
    let (woke_early, ()) = tokio::join!(biased; waiting, async { api.hang_up() });
    assert!(woke_early.unwrap());
}

#[test]
fn hang_timeout_adapts_to_measured_response_times() {
    let settings = ReadyzOptions {
        interval: Duration::from_millis(100),
        timeout: Duration::from_secs(1),
        ..test_settings()
    };
    let mut pace = LatencyEstimate::new(settings.timeout);
    assert_eq!(
        pace.hang_timeout(&settings),
        settings.timeout,
        "no response time has been measured yet"
    );
    for _ in 0..100 {
        pace.record(Duration::from_millis(4));
    }
    assert_eq!(pace.hang_timeout(&settings), settings.interval * 2);
    pace.record(Duration::from_millis(80));
    assert_eq!(pace.hang_timeout(&settings), Duration::from_millis(640));
    pace.record(Duration::from_secs(3));
    assert_eq!(pace.hang_timeout(&settings), settings.timeout);
}

#[tokio::test(start_paused = true)]
async fn brief_unreadiness_is_tolerated_but_no_response_fails_at_once() {
    let (settings, mut blip) = (test_settings(), ReadinessDebounce::default());
    for _ in 0..3 {
        // Each unready period lasts less than half a second at a check interval of 100 ms.
        for _ in 0..ReadinessDebounce::UNREADY_CHECKS {
            assert!(blip.is_ready(Readiness::Unready, true, &settings));
            tokio::time::advance(settings.interval - Duration::from_millis(1)).await;
        }
        assert!(blip.is_ready(Readiness::Ready, true, &settings));
    }
    assert!(!blip.is_ready(Readiness::Unreachable, true, &settings));
    assert!(
        !blip.is_ready(Readiness::Unready, false, &settings),
        "a server that was not ready gets no grace period"
    );
    assert!(blip.is_ready(Readiness::Unready, true, &settings));
    tokio::time::advance(settings.interval * ReadinessDebounce::UNREADY_CHECKS).await;
    assert!(!blip.is_ready(Readiness::Unready, true, &settings));
}

#[tokio::test(start_paused = true)]
async fn server_forbidding_anonymous_requests_is_ready_unless_just_started() {
    let (settings, mut blip) = (test_settings(), ReadinessDebounce::default());
    assert!(!blip.is_ready(Readiness::Unreachable, false, &settings));
    assert!(!blip.is_ready(Readiness::Forbidden, false, &settings));
    tokio::time::advance(Duration::from_secs(5)).await;
    assert!(!blip.is_ready(Readiness::Forbidden, false, &settings));
    // The server had just started, and now reports its readiness.
    assert!(!blip.is_ready(Readiness::Unready, false, &settings));
    assert!(blip.is_ready(Readiness::Ready, false, &settings));
    assert!(blip.is_ready(Readiness::Forbidden, true, &settings));

    assert!(!blip.is_ready(Readiness::Unreachable, true, &settings));
    assert!(!blip.is_ready(Readiness::Forbidden, false, &settings));
    tokio::time::advance(ReadinessDebounce::RBAC_LOAD_TIMEOUT).await;
    assert!(
        blip.is_ready(Readiness::Forbidden, false, &settings),
        "this server always forbids anonymous requests"
    );
}

#[test]
fn server_address_is_parsed_from_the_environment_file() {
    let file = |last: u8| {
        format!(
            "READYZ_SERVER=192.0.2.{last}:6443\nREADYZ_INTERVAL_MILLISECONDS=50\n\
             READYZ_PATIENCE_MILLISECONDS=1000\n"
        )
    };
    let server = |last| {
        ReadyzOptions::parse(&file(last))
            .unwrap()
            .server
            .to_string()
    };
    assert_eq!(server(11), "192.0.2.11:6443");
    assert_eq!(server(12), "192.0.2.12:6443");
    assert!(ReadyzOptions::parse("").is_err());
}
