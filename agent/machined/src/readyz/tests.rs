use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use machine_node::testing::api_server::ApiServer;
use tokio::sync::Notify;

use super::*;

/// Much longer than the test's own timeout, so a check that misses a hang makes the test fail.
const PATIENCE: Duration = Duration::from_secs(600);

fn wish() -> Wish {
    Wish {
        server: ([127, 0, 0, 1], 0).into(),
        interval: Duration::from_millis(50),
        patience: PATIENCE,
    }
}

/// Checks a previously fast server that answers `/readyz` only after it has received the `/version`
/// liveness request.
async fn said_slowly() -> Readiness {
    let lives = Arc::new(Notify::new());
    let api = ApiServer::start_with(move |asked| match asked.path.as_str() {
        "/version" => {
            lives.notify_one();
            (200, stream::iter([Bytes::from("ok")]).boxed())
        }
        _ => {
            let lives = Arc::clone(&lives);
            let late = async move {
                lives.notified().await;
                Bytes::from("ok")
            };
            (200, stream::once(late).boxed())
        }
    })
    .await;
    let mut pace = Pace(Duration::from_millis(5));
    let (wish, mut client) = (wish(), Some(api.client()));
    let doubt = pace.doubt(&wish);
    let asked = ready(&wish, &mut client, &mut pace, doubt);
    let said = timeout(Duration::from_secs(60), asked).await.unwrap();
    assert_eq!(api.asked(), ["GET /readyz", "GET /version"]);
    said
}

#[tokio::test]
async fn one_that_is_slow_to_be_ready_is_told_from_one_that_hangs() {
    // This server answers `/readyz` only after the hang timeout, but it responds to the liveness
    // request.
    assert_eq!(said_slowly().await, Readiness::Ready);

    // This server accepts connections but never responds.
    let hangs = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = ApiServer::start(|_| (200, serde_json::Value::Null)).await;
    let client = api.client_at(hangs.local_addr().unwrap().port());
    let (mut kept, mut pace) = (Some(client), Pace(Duration::from_millis(5)));
    let wish = wish();
    let doubt = pace.doubt(&wish);
    let asked = ready(&wish, &mut kept, &mut pace, doubt);
    let said = timeout(Duration::from_secs(60), asked).await;
    assert_eq!(said.unwrap(), Readiness::Nothing);
    assert!(kept.is_none());
    // An unanswered request does not affect the response time estimate.
    assert_eq!(pace.0, Duration::from_millis(5));
}

#[tokio::test]
async fn who_is_not_there_says_nothing_of_its_pace() {
    let api = ApiServer::start(|_| (200, serde_json::Value::Null)).await;
    let nobody = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = nobody.local_addr().unwrap().port();
    drop(nobody);
    let (wish, mut pace) = (wish(), Pace::new(PATIENCE));
    let before = pace.0;
    for _ in 0..10 {
        let mut kept = Some(api.client_at(port));
        let said = ready(&wish, &mut kept, &mut pace, wish.patience).await;
        assert_eq!(said, Readiness::Nothing);
    }
    assert_eq!(pace.0, before);
}

#[test]
fn doubt_follows_how_long_answers_take_here() {
    let wish = Wish {
        interval: Duration::from_millis(100),
        patience: Duration::from_secs(1),
        ..wish()
    };
    let mut pace = Pace::new(wish.patience);
    assert_eq!(pace.doubt(&wish), wish.patience, "no response time has been measured yet");
    for _ in 0..100 {
        pace.took(Duration::from_millis(4));
    }
    assert_eq!(pace.doubt(&wish), wish.interval * 2);
    pace.took(Duration::from_millis(80));
    assert_eq!(pace.doubt(&wish), Duration::from_millis(640));
    pace.took(Duration::from_secs(3));
    assert_eq!(pace.doubt(&wish), wish.patience);
}

#[tokio::test(start_paused = true)]
async fn an_election_moves_nothing_and_silence_does_at_once() {
    let (wish, mut blip) = (wish(), Blip::default());
    for _ in 0..3 {
        // Each unready period lasts less than half a second at a check interval of 100 ms.
        for _ in 0..Blip::QUESTIONS {
            assert!(blip.ready(Readiness::Unready, true, &wish));
            tokio::time::advance(wish.interval - Duration::from_millis(1)).await;
        }
        assert!(blip.ready(Readiness::Ready, true, &wish));
    }
    assert!(!blip.ready(Readiness::Nothing, true, &wish));
    assert!(
        !blip.ready(Readiness::Unready, false, &wish),
        "a server that was not ready gets no grace period"
    );
    assert!(blip.ready(Readiness::Unready, true, &wish));
    tokio::time::advance(wish.interval * Blip::QUESTIONS).await;
    assert!(!blip.ready(Readiness::Unready, true, &wish));
}

#[tokio::test(start_paused = true)]
async fn who_refuses_strangers_is_ready_unless_it_has_just_started() {
    let (wish, mut blip) = (wish(), Blip::default());
    assert!(!blip.ready(Readiness::Nothing, false, &wish));
    assert!(!blip.ready(Readiness::Refuses, false, &wish));
    tokio::time::advance(Duration::from_secs(5)).await;
    assert!(!blip.ready(Readiness::Refuses, false, &wish));
    // The server had just started, and now reports its readiness.
    assert!(!blip.ready(Readiness::Unready, false, &wish));
    assert!(blip.ready(Readiness::Ready, false, &wish));
    assert!(blip.ready(Readiness::Refuses, true, &wish));

    assert!(!blip.ready(Readiness::Nothing, true, &wish));
    assert!(!blip.ready(Readiness::Refuses, false, &wish));
    tokio::time::advance(Blip::RULES).await;
    assert!(
        blip.ready(Readiness::Refuses, false, &wish),
        "this server always forbids anonymous requests"
    );
}

#[test]
fn it_watches_where_the_file_says_by_now() {
    let file = |last: u8| {
        format!(
            "READYZ_SERVER=192.0.2.{last}:6443\nREADYZ_INTERVAL_MILLISECONDS=50\n\
             READYZ_PATIENCE_MILLISECONDS=1000\n"
        )
    };
    let server = |last| Wish::said(&file(last)).unwrap().server.to_string();
    assert_eq!(server(11), "192.0.2.11:6443");
    assert_eq!(server(12), "192.0.2.12:6443");
    assert!(Wish::said("").is_err());
}
