//! Tests that the machine API refuses revoked client certificates.

use super::*;

/// Applies the fixture's config with this value of `cluster.revokedClients`.
async fn revoke(admin: &mut MachineClient, entries: &str) {
    let field = format!("\ncluster:\n  revokedClients: {entries}\n");
    let request = v1::ApplyConfigRequest {
        document: cluster()
            .control_plane
            .replacen("\ncluster:\n", &field, 1)
            .into_bytes(),
        ..Default::default()
    };
    admin.apply_config(request).await.unwrap();
}

async fn connect(server: &TestApiServer, user: &str) -> MachineClient {
    let certificate = cluster().client(user, "machined:admin");
    MachineClient::new(channel(server.address, Some(&certificate)).await.unwrap().0)
}

#[tokio::test]
async fn revoked_user_is_refused_loses_open_streams_and_does_not_return_by_a_rollback() {
    let server = start_api().await;
    let (mut admin, mut auditor) = (
        connect(&server, "admin").await,
        connect(&server, "auditor").await,
    );
    let follow = v1::EventsRequest {
        follow: true,
        ..Default::default()
    };
    let mut events = auditor.events(follow).await.unwrap().into_inner();
    revoke(&mut admin, "[auditor]").await;
    let ended = async { while let Ok(Some(_)) = events.message().await {} };
    machine_node::testing::within(Duration::from_secs(60), "the stream to end", ended).await;

    let refused = connect(&server, "auditor")
        .await
        .status(v1::StatusRequest {})
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("has been revoked"), "{refused}");
    assert_eq!(server.audit().last().unwrap()["method"], "Status");
    let rollback = v1::RollbackConfigRequest {
        generation: 1,
        ..Default::default()
    };
    let refused = admin.rollback_config(rollback).await.unwrap_err();
    assert!(
        refused.message().contains("certificates of auditor again"),
        "{refused}"
    );
    revoke(&mut admin, "[]").await;
    connect(&server, "auditor")
        .await
        .status(v1::StatusRequest {})
        .await
        .unwrap();
}

#[tokio::test]
async fn revocation_by_time_spares_a_certificate_that_was_issued_afterwards() {
    let server = start_api().await;
    let mut admin = connect(&server, "admin").await;
    // Both times are within the five minutes by which a certificate is backdated.
    for (seconds, is_revoked) in [(-120, false), (120, true)] {
        let time = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds);
        revoke(
            &mut admin,
            &format!("[{{user: auditor, issuedBefore: \"{time}\"}}]"),
        )
        .await;
        let status = connect(&server, "auditor")
            .await
            .status(v1::StatusRequest {})
            .await;
        assert_eq!(status.is_err(), is_revoked, "{status:?}");
    }
}
