//! Orders to go down.

use super::*;

#[tokio::test]
async fn who_is_needed_after_all_stays_and_serves_again() {
    let served = served().await;
    *served.control.needed_later.lock().unwrap() = Some("2 of 3 voters answer".to_owned());
    let mut client = client(&served, "machined:operator").await;
    client.reboot(v1::RebootRequest::default()).await.unwrap();
    wait_while(
        || {
            served
                .control
                .done
                .lock()
                .unwrap()
                .last()
                .is_none_or(|last| last != "stay")
                || served.shutdown.in_progress()
        },
        "it stays",
    )
    .await;
    let done = served.control.done.lock().unwrap().clone();
    assert_eq!(done, ["drain 60", "controllers", "API server", "stay"]);
    assert_eq!(served.shutdown.retire(), Retire::Nothing);
    let (events, _) = served.board.events_from(0);
    let called_off = events
        .iter()
        .any(|e| e.message.contains("called off: 2 of 3 voters"));
    assert!(called_off, "{events:?}");
}

#[tokio::test]
async fn a_reboot_is_answered_first_and_drains_before_it_goes() {
    let ends = ["controllers", "API server"];
    let drains = |seconds: &'static str| [&[seconds][..], &ends, &["reboot"]].concat();
    for (drain_seconds, force, stuck, expected) in [
        (0, false, None, drains("drain 60")),
        (5, false, None, drains("drain 5")),
        (5, true, None, vec!["reboot"]),
        (
            5,
            false,
            Some("no bus"),
            [drains("drain 5"), vec!["stay"]].concat(),
        ),
        (5, true, Some("no bus"), vec!["reboot", "stay"]),
    ] {
        let served = served().await;
        *served.control.stuck.lock().unwrap() = stuck.map(str::to_owned);
        let mut client = client(&served, "machined:operator").await;
        let request = v1::RebootRequest {
            drain_seconds,
            force,
            budget_seconds: 0,
        };
        client.reboot(request).await.unwrap();
        assert!(served.control.done.lock().unwrap().is_empty());
        assert_eq!(served.audit().last().unwrap()["method"], "Reboot");
        wait_while(
            || served.control.done.lock().unwrap().len() < expected.len(),
            "it reboots",
        )
        .await;
        assert_eq!(*served.control.done.lock().unwrap(), expected);
        // Who stays gives its turn back, who goes keeps it to the end.
        wait_while(
            || served.shutdown.in_progress() == stuck.is_some(),
            "it is known whether it goes down",
        )
        .await;
        // The API server comes again where the machine stays.
        let retire = match force || stuck.is_some() {
            true => Retire::Nothing,
            false => Retire::ApiServer,
        };
        assert_eq!(served.shutdown.retire(), retire);
    }
    let served = served().await;
    *served.control.needed.lock().unwrap() = Some("1 of 3 voters".to_owned());
    let mut client = client(&served, "machined:operator").await;
    let request = v1::RebootRequest::default();
    let refused = client.reboot(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(served.audit().last().unwrap()["method"], "Reboot");
    assert!(!served.shutdown.in_progress());
    let request = v1::ShutdownRequest {
        drain_seconds: 3601,
        ..v1::ShutdownRequest::default()
    };
    let refused = client.shutdown(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_disruption_budget_holds_the_machine_too_where_it_is_asked_to() {
    let served = served().await;
    *served.control.held.lock().unwrap() = Some("cannot evict default/only".to_owned());
    let mut client = client(&served, "machined:operator").await;
    let request = v1::RebootRequest {
        budget_seconds: 600,
        ..v1::RebootRequest::default()
    };
    client.reboot(request).await.unwrap();
    wait_while(|| served.shutdown.in_progress(), "it stays").await;
    let done = served.control.done.lock().unwrap().clone();
    assert_eq!(done, ["drain 60 and 600 for budgets", "stay"]);
    let (events, _) = served.board.events_from(0);
    let last = events.last().unwrap();
    assert_eq!((last.kind, last.object.as_str()), ("order", "reboot"));
    assert!(last.message.contains("default/only"), "{last:?}");
}

#[tokio::test]
async fn of_two_orders_to_go_down_the_first_is_carried_out_and_once() {
    let served = served().await;
    let mut client = client(&served, "machined:operator").await;
    let down = v1::ShutdownRequest::default;
    client.shutdown(down()).await.unwrap();
    client.shutdown(down()).await.unwrap();
    let reboot = v1::RebootRequest::default();
    let refused = client.reboot(reboot).await.unwrap_err();
    assert!(refused.message().contains("the opposite"), "{refused}");
    wait_while(
        || served.control.done.lock().unwrap().len() < 4,
        "it goes down",
    )
    .await;
    let done = served.control.done.lock().unwrap().clone();
    assert_eq!(done, ["drain 60", "controllers", "API server", "shutdown"]);
}
