//! Tests the API calls that reboot, shut down or reset a machine.

use super::*;

#[tokio::test]
async fn reboot_is_recorded_shown_in_status_and_can_be_cancelled() {
    let served = start_api().await;
    let mut client = client(&served, "machined:operator").await;
    let request = v1::RebootRequest {
        budget_seconds: 600,
        ..Default::default()
    };
    let id = client.reboot(request).await.unwrap().into_inner().order;
    let order = served.operations.current_operation().unwrap();
    assert_eq!(
        (&order.id, order.drain_seconds, order.budget_seconds),
        (&id, 60, 600)
    );
    assert_eq!(served.audit().last().unwrap()["object"], id);
    let status = client
        .status(v1::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (status.going_down.as_str(), &status.order.unwrap().id),
        ("reboot", &id)
    );

    let cancel = |order: &str| v1::CancelOrderRequest {
        order: order.to_owned(),
    };
    let refused = client.cancel_order(cancel("reboot-1")).await.unwrap_err();
    assert!(refused.message().contains(&id), "{refused}");
    client.cancel_order(cancel("")).await.unwrap();
    assert_eq!(
        *served.control.calls.lock().unwrap(),
        [format!("call off {id}")]
    );
}

#[tokio::test]
async fn machine_with_a_failed_disk_key_refuses_a_reboot_but_shuts_down() {
    let served = start_api().await;
    *served.control.disk_key_failure.lock().unwrap() = Some("the state volume".to_owned());
    let mut client = client(&served, "machined:operator").await;
    let refused = client
        .reboot(v1::RebootRequest::default())
        .await
        .unwrap_err();
    assert!(refused.message().contains("might stay locked"), "{refused}");
    assert!(served.operations.current_operation().is_none());
    client
        .shutdown(v1::ShutdownRequest::default())
        .await
        .unwrap();
}

#[tokio::test]
async fn reboot_is_refused_if_the_tang_servers_have_failed_since_the_last_key_test() {
    let served = start_api().await;
    *served.control.tang_outage.lock().unwrap() = Some("no Tang server".to_owned());
    let mut client = client(&served, "machined:operator").await;
    let refused = client
        .reboot(v1::RebootRequest::default())
        .await
        .unwrap_err();
    assert!(refused.message().contains("no Tang server"), "{refused}");
    assert!(served.operations.current_operation().is_none());
}

#[tokio::test]
async fn machine_needed_for_quorum_refuses_reboot_unless_forced() {
    let served = start_api().await;
    *served.control.shutdown_refusal.lock().unwrap() = Some("1 of 3 voters".to_owned());
    let mut client = client(&served, "machined:operator").await;
    let refused = client
        .reboot(v1::RebootRequest::default())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(served.audit().last().unwrap()["method"], "Reboot");
    assert!(!served.operations.has_open_or_pending_operation());
    let request = v1::ShutdownRequest {
        drain_seconds: 3601,
        ..Default::default()
    };
    let refused = client.shutdown(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);

    let request = v1::RebootRequest {
        force: true,
        ..Default::default()
    };
    let id = client.reboot(request).await.unwrap().into_inner().order;
    let done = || served.control.calls.lock().unwrap().clone();
    wait_while(|| done().is_empty(), "the forced reboot starts").await;
    assert_eq!(done(), [format!("go down {id}")]);
}

#[tokio::test]
async fn repeated_shutdown_is_idempotent_and_blocks_a_reboot() {
    let served = start_api().await;
    let mut client = client(&served, "machined:operator").await;
    let down = v1::ShutdownRequest::default;
    let first = client.shutdown(down()).await.unwrap().into_inner();
    assert_eq!(client.shutdown(down()).await.unwrap().into_inner(), first);
    let refused = client
        .reboot(v1::RebootRequest::default())
        .await
        .unwrap_err();
    let expected = format!("operation {} is in progress", first.order);
    assert!(refused.message().starts_with(&expected), "{refused}");
    assert_eq!(
        served.operations.current_operation().unwrap().verb,
        MachineOperationKind::Shutdown
    );
}

#[tokio::test]
async fn reset_starts_no_operation_without_a_scope_on_dry_run_or_with_a_wrong_disk() {
    let served = start_api().await;
    let mut client = client(&served, "machined:admin").await;
    let refused = client.reset(v1::ResetRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let request = v1::ResetRequest {
        scope: v1::ResetScope::Etcd.into(),
        force: true,
        ..Default::default()
    };
    let dry = v1::ResetRequest {
        dry_run: true,
        ..request.clone()
    };
    let wrong = v1::ResetRequest {
        disks: vec!["S1".to_owned()],
        ..request.clone()
    };
    for (request, refused) in [(dry, 0), (wrong, 1)] {
        let answer = client.reset(request).await.unwrap().into_inner();
        assert_eq!((answer.order.as_str(), answer.refused.len()), ("", refused));
        assert!(!answer.lost.is_empty() && !served.operations.has_open_or_pending_operation());
    }
    let answer = client.reset(request).await.unwrap().into_inner();
    assert_eq!(
        served.operations.current_operation().unwrap().id,
        answer.order
    );
}

#[tokio::test]
async fn max_grace_period_is_validated_previewed_and_recorded() {
    let served = start_api().await;
    let mut client = client(&served, "machined:operator").await;
    let preview = client
        .preview_drain(v1::PreviewDrainRequest::default())
        .await;
    assert_eq!(preview.unwrap().into_inner().warnings, ["cut to 1800 s"]);
    let request = |max_grace_seconds| v1::RebootRequest {
        max_grace_seconds,
        ..Default::default()
    };
    let refused = client.reboot(request(86_401)).await.unwrap_err();
    assert!(refused.message().contains("max_grace_seconds"), "{refused}");
    assert!(!served.operations.has_open_or_pending_operation());
    client.reboot(request(7200)).await.unwrap();
    assert_eq!(
        served
            .operations
            .current_operation()
            .unwrap()
            .max_grace_seconds,
        7200
    );
}
