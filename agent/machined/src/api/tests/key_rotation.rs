//! Tests the machine API's part in the rotation of the machine CA.

use machine_config::generate::generate_successor_secrets;
use machine_config::{ClusterSecrets, RotationScope};
use machine_node::testing::cluster::client;
use machine_pki::{CaKind, IssuedCertificate, join_pem};
use machined_proto::v1::key_rotation_service_client::KeyRotationServiceClient;
use tonic::transport::Channel;

use super::*;
use crate::api::ServerCredentials;

fn secrets_in_use(server: &TestApiServer) -> ClusterSecrets {
    server
        .ledger
        .active_config()
        .unwrap()
        .bundle
        .secrets
        .clone()
        .unwrap()
}

/// Returns secrets with a new machine CA, and an admin certificate from that CA.
fn new_ca(server: &TestApiServer) -> (ClusterSecrets, IssuedCertificate) {
    let (old, now) = (secrets_in_use(server), std::time::SystemTime::now());
    let new = generate_successor_secrets(&old, &[RotationScope::MachineApi], now).unwrap();
    let admin = client(
        &new.signing_ca(CaKind::Machine).unwrap(),
        "new",
        "machined:admin",
    );
    (new, admin)
}

/// Sets the CAs that the server accepts, as the certificate renewal task does.
fn trust(server: &TestApiServer, cas: &[&str]) {
    let credentials = ServerCredentials {
        client_ca_pem: Some(join_pem(cas.iter().copied())),
        ..crate::api::fixture::credentials()
    };
    server.server_tls.replace_credentials(&credentials).unwrap();
}

async fn connect(server: &TestApiServer, certificate: &IssuedCertificate) -> Channel {
    channel(server.address, Some(certificate)).await.unwrap().0
}

async fn stage_and_enter(
    connection: &Channel,
    new: &ClusterSecrets,
    pass: &str,
) -> Result<(), tonic::Status> {
    let (ca, mut client) = (
        &new.machine_ca,
        KeyRotationServiceClient::new(connection.clone()),
    );
    let keys = vec![v1::SigningKey {
        kind: "machineCA".to_owned(),
        public_pem: ca.issuing_certificate.clone(),
        private_pem: ca.key.as_ref().unwrap().expose().into(),
        cross_certificates: ca.history.cross_certificates.clone(),
        retired: ca.history.retired.clone(),
    }];
    let (scope, pass) = ("machine-api".to_owned(), pass.to_owned());
    let stage = v1::StageKeysRequest {
        scope: scope.clone(),
        keys: keys.clone(),
        approved_pass: pass.clone(),
        ..Default::default()
    };
    client.stage_keys(stage).await?;
    let advance = v1::AdvanceKeyRotationRequest { scope, keys, pass };
    client.advance_key_rotation(advance).await.map(drop)
}

#[tokio::test]
async fn only_a_client_of_the_new_ca_retires_the_old_ca_and_no_config_undoes_that() {
    let server = start_api().await;
    let ((new, new_admin), old_ca) = (new_ca(&server), cluster().authority.certificate_pem());
    let old = connect(&server, &cluster().client("old", "machined:admin")).await;
    for pass in ["trust", "issue"] {
        stage_and_enter(&old, &new, pass).await.unwrap();
    }
    let refused = stage_and_enter(&old, &new, "forget").await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    trust(&server, &[old_ca, &new.machine_ca.issuing_certificate]);
    let connection = connect(&server, &new_admin).await;
    stage_and_enter(&connection, &new, "forget").await.unwrap();
    assert_eq!(
        server.audit().last().unwrap()["object"],
        "machine API CA, forget pass"
    );

    let mut admin = MachineClient::new(connection.clone());
    for (document, is_outdated) in [(&cluster().config, false), (&cluster().control_plane, true)] {
        let request = v1::ApplyConfigRequest {
            document: format!("# changed\n{document}").into_bytes(),
            ..Default::default()
        };
        let diff = admin.apply_config(request).await.unwrap().into_inner().diff;
        assert_eq!(
            diff.contains("a rotation has replaced this config's machineCA"),
            is_outdated,
            "{diff}"
        );
        assert_eq!(secrets_in_use(&server).machine_ca, new.machine_ca);
    }
    let rollback = v1::RollbackConfigRequest {
        generation: 1,
        ..Default::default()
    };
    admin.rollback_config(rollback).await.unwrap();
    assert_eq!(secrets_in_use(&server).machine_ca, new.machine_ca);

    let mut rotation = KeyRotationServiceClient::new(connection);
    let status = rotation
        .get_key_rotation(v1::GetKeyRotationRequest {})
        .await
        .unwrap();
    let printed = format!("{status:?}{:?}", server.audit());
    assert!(
        printed.contains("has not renewed its certificates") && !printed.contains("PRIVATE"),
        "{printed}"
    );
}

#[tokio::test]
async fn open_streams_of_the_retired_ca_end_and_other_connections_stay() {
    let server = start_api().await;
    let ((new, new_admin), old_ca) = (new_ca(&server), cluster().authority.certificate_pem());
    let new_ca = new.machine_ca.issuing_certificate.as_str();
    let mut old =
        MachineClient::new(connect(&server, &cluster().client("old", "machined:admin")).await);
    let follow = v1::EventsRequest {
        follow: true,
        ..Default::default()
    };
    let mut events = old.events(follow).await.unwrap().into_inner();
    trust(&server, &[old_ca, new_ca]);
    let mut kept = MachineClient::new(connect(&server, &new_admin).await);
    kept.status(v1::StatusRequest {}).await.unwrap();
    old.status(v1::StatusRequest {}).await.unwrap();
    trust(&server, &[new_ca]);
    let ended = async { while let Ok(Some(_)) = events.message().await {} };
    machine_node::testing::within(Duration::from_secs(60), "the stream to end", ended).await;
    kept.status(v1::StatusRequest {}).await.unwrap();
}
