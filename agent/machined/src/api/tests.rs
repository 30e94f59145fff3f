//! Tests the API of a configured machine over real TLS.

mod extensions;
mod gates;
mod key_rotation;
mod limits;
mod minors;
mod power;
mod raid;
mod revocation;
mod settings_check;
mod takeover;
mod upgrade;

use std::time::{Duration, SystemTime};

use machine_node::conditions::ConditionKind;
use machine_pki::{CaKind, CertificateAuthority};
use machine_plan::etcd::maintenance_lock::{LockPurpose, MaintenanceLock};
use machine_plan::operation::MachineOperationKind;
use machined_proto::v1;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::ServerCredentials;
use super::fixture::{self, TestApiServer, channel, cluster, credentials, start_api};

/// Waits for work that the API does after it has responded.
async fn wait_while(pending: impl Fn() -> bool, what: &str) {
    let finished = async {
        while pending() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    machine_node::testing::within(Duration::from_secs(10), what, finished).await;
}

type MachineClient = MachineServiceClient<Channel>;

async fn client(server: &TestApiServer, organization: &str) -> MachineClient {
    let certificate = cluster().client("alice", organization);
    MachineClient::new(channel(server.address, Some(&certificate)).await.unwrap().0)
}

async fn is_rejected_by_tls(
    server: &TestApiServer,
    certificate: Option<&machine_pki::IssuedCertificate>,
) -> bool {
    match channel(server.address, certificate).await {
        Err(_) => true,
        // In TLS 1.3, the client learns of the rejection only with its first call.
        Ok((channel, _)) => {
            let result = MachineClient::new(channel)
                .version(v1::VersionRequest {})
                .await;
            result.is_err_and(|refused| {
                matches!(
                    refused.code(),
                    Code::Unknown | Code::Unavailable | Code::Cancelled
                )
            })
        }
    }
}

#[tokio::test]
async fn only_client_certificates_from_the_machine_ca_are_accepted() {
    let server = start_api().await;
    assert!(is_rejected_by_tls(&server, None).await);
    let other_ca = CertificateAuthority::generate(CaKind::Machine, SystemTime::now()).unwrap();
    let forged = fixture::client(&other_ca, "eve", "machined:admin");
    assert!(is_rejected_by_tls(&server, Some(&forged)).await);
    let version = client(&server, "machined:reader")
        .await
        .version(v1::VersionRequest {})
        .await;
    let version = version.unwrap().into_inner();
    assert_eq!(
        (&*version.hostname, &*version.role),
        ("cp1", "controlplane")
    );
    let newest = machine_config::KubernetesVersion::NEWEST;
    assert_eq!(version.kubernetes_version, newest.to_string());
}

#[tokio::test]
async fn expired_or_future_certificate_from_own_ca_raises_clock_condition() {
    let server = start_api().await;
    let (now, year) = (SystemTime::now(), Duration::from_secs(365 * 24 * 3600));
    let old = || CertificateAuthority::generate(CaKind::Machine, now - 2 * year).unwrap();
    let ours = old();
    let server_credentials = ServerCredentials {
        client_ca_pem: Some(ours.certificate_pem().to_owned()),
        ..credentials()
    };
    server
        .server_tls
        .replace_credentials(&server_credentials)
        .unwrap();
    let forged = fixture::admin_from(&old(), now - year);
    assert!(is_rejected_by_tls(&server, Some(&forged)).await);
    assert_eq!(
        server.board.conditions(),
        [],
        "a certificate from another CA must not raise a condition"
    );
    for (not_before, why) in [(now - year, "is ahead"), (now + year, "is probably behind")] {
        let other = fixture::admin_from(&ours, not_before);
        assert!(is_rejected_by_tls(&server, Some(&other)).await);
        let conditions = server.board.conditions();
        assert_eq!(conditions.len(), 1, "{conditions:?}");
        assert_eq!(conditions[0].kind, ConditionKind::ClockWrong);
        assert!(conditions[0].message.contains(why), "{conditions:?}");
        let valid = fixture::admin_from(&ours, now);
        assert!(!is_rejected_by_tls(&server, Some(&valid)).await);
        assert_eq!(server.board.conditions(), []);
    }
}

#[tokio::test]
async fn each_role_is_limited_to_its_calls_and_denials_are_audited() {
    let server = start_api().await;
    let denied = |result: Result<(), tonic::Status>| {
        result.is_err_and(|status| status.code() == Code::PermissionDenied)
    };
    for (organization, rows) in [
        ("machined:node", [false, false, false]),
        ("machined:reader", [true, false, false]),
        ("machined:operator", [true, true, false]),
        ("machined:admin", [true, true, true]),
    ] {
        let mut client = client(&server, organization).await;
        let status = client.status(v1::StatusRequest {}).await.map(drop);
        let name = "kubelet".to_owned();
        let restart = client
            .restart_service(v1::RestartServiceRequest { name })
            .await
            .map(drop);
        let get = client
            .get_config(v1::GetConfigRequest { generation: 0 })
            .await
            .map(drop);
        let allowed = [status, restart, get].map(|result| !denied(result));
        assert_eq!(allowed, rows, "{organization}");
    }
    assert_eq!(
        *server.control.calls.lock().unwrap(),
        ["restart kubelet.service"; 2]
    );
    let refusals = server
        .audit()
        .iter()
        .filter(|l| l["method"] == "GetConfig")
        .count();
    assert_eq!(refusals, 3, "denied calls must be in the audit log");
}

#[tokio::test]
async fn grpc_health_and_reflection_accept_any_certificate_from_the_machine_ca() {
    let server = start_api().await;
    let node = cluster().client("cp2", "machined:node");
    let (channel, _) = channel(server.address, Some(&node)).await.unwrap();
    let service = "machine.v1.MachineService".to_owned();
    let health = HealthClient::new(channel.clone())
        .check(HealthCheckRequest { service })
        .await;
    assert_eq!(health.unwrap().into_inner().status, 1, "SERVING");

    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, server_reflection_response};
    let list = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let responses = ServerReflectionClient::new(channel)
        .server_reflection_info(tokio_stream::iter([list]))
        .await;
    let response = responses
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap();
    let Some(server_reflection_response::MessageResponse::ListServicesResponse(list)) =
        response.message_response
    else {
        panic!("{response:?}");
    };
    assert!(
        list.service
            .iter()
            .any(|s| s.name == "machine.v1.MachineService")
    );
}

#[tokio::test]
async fn config_try_confirm_and_rollback_succeed_and_are_audited() {
    let server = start_api().await;
    let mut client = client(&server, "machined:admin").await;
    let document = cluster()
        .control_plane
        .replacen("hostname: cp1", "hostname: cp2", 1);
    let request = v1::ApplyConfigRequest {
        document: document.into_bytes(),
        mode: v1::ApplyMode::Try.into(),
        expected_generation: 1,
        ..Default::default()
    };
    let applied = client
        .apply_config(request.clone())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(applied.generation, 2);
    let stale = client.apply_config(request).await.unwrap_err();
    assert_eq!(stale.code(), Code::Aborted);
    let status = client
        .status(v1::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(status.revert_at_ms > 0 && status.generation == 2 && !status.settled);
    let confirm = v1::ConfirmConfigRequest { generation: 2 };
    assert_eq!(
        client
            .confirm_config(confirm)
            .await
            .unwrap()
            .into_inner()
            .generation,
        2
    );
    let again = client.confirm_config(confirm).await.unwrap_err();
    assert_eq!(again.code(), Code::FailedPrecondition);
    let rollback_request = v1::RollbackConfigRequest {
        generation: 1,
        expected_generation: 2,
    };
    assert_eq!(
        client
            .rollback_config(rollback_request)
            .await
            .unwrap()
            .into_inner()
            .generation,
        3
    );

    let logged: Vec<_> = server
        .audit()
        .iter()
        .map(|line| {
            let text = |key: &str| line[key].as_str().unwrap().to_owned();
            (
                text("method"),
                text("by"),
                text("role"),
                line["generation"].as_u64(),
            )
        })
        .collect();
    let line = |method: &str, generation| {
        (
            method.to_owned(),
            "alice".to_owned(),
            "admin".to_owned(),
            generation,
        )
    };
    assert_eq!(
        logged,
        [
            line("ApplyConfig", Some(2)),
            line("ApplyConfig", None),
            line("ConfirmConfig", Some(2)),
            line("ConfirmConfig", None),
            line("RollbackConfig", Some(3)),
        ]
    );
    assert!(
        server.audit()[1]["result"]
            .as_str()
            .unwrap()
            .starts_with("Aborted: ")
    );
    let (events, _) = server.board.replay_events_and_subscribe(0);
    assert!(events.iter().any(|event| event.kind == "audit"));
}

#[tokio::test]
async fn an_oversized_message_is_refused() {
    let server = start_api().await;
    let mut client = client(&server, "machined:admin").await;
    let document = vec![b'#'; machined_proto::MESSAGE_LIMIT + 1];
    let request = v1::ApplyConfigRequest {
        document,
        ..Default::default()
    };
    let refused = client.apply_config(request).await.unwrap_err();
    assert!(
        matches!(refused.code(), Code::OutOfRange | Code::ResourceExhausted),
        "{refused:?}"
    );
    assert_eq!(server.ledger.list_generations().len(), 1);
}

#[tokio::test]
async fn bootstrap_is_idempotent_and_refused_if_etcd_data_exists() {
    let server = start_api().await;
    let mut client = client(&server, "machined:admin").await;
    *server.control.bootstrap_refusal.lock().unwrap() = Some("etcd data is here".to_owned());
    let refused = client.bootstrap(v1::BootstrapRequest {}).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::FailedPrecondition, "etcd data is here")
    );
    assert!(server.ledger.bootstrap_operation().unwrap().is_none());

    *server.control.bootstrap_refusal.lock().unwrap() = None;
    let operation = client
        .bootstrap(v1::BootstrapRequest {})
        .await
        .unwrap()
        .into_inner()
        .order;
    // The bootstrap has created etcd data by now, which must not make a repeated request fail.
    *server.control.bootstrap_refusal.lock().unwrap() = Some("etcd data is here".to_owned());
    let again = client
        .bootstrap(v1::BootstrapRequest {})
        .await
        .unwrap()
        .into_inner()
        .order;
    assert_eq!(operation, again);
}

#[tokio::test]
async fn admin_kubeconfig_lifetime_is_audited_defaults_to_a_year_and_is_refused_if_too_short() {
    let server = start_api().await;
    let mut client = client(&server, "machined:admin").await;
    let request = v1::KubeconfigRequest {
        lifetime_seconds: 3600,
    };
    let created = client
        .kubeconfig(request)
        .await
        .unwrap()
        .into_inner()
        .kubeconfig;
    let text = String::from_utf8(created).unwrap();
    assert!(text.contains("https://10.0.2.15:6443") && text.contains("kubernetes-admin"));
    let audit_line = server.audit().pop().unwrap();
    assert_eq!(audit_line["method"], "Kubeconfig");
    assert_eq!(audit_line["object"], "lifetime 3600 s");
    // The default lifetime is one year.
    let year = v1::KubeconfigRequest::default();
    client.kubeconfig(year).await.unwrap();
    let audit_line = server.audit().pop().unwrap();
    assert_eq!(audit_line["object"], "lifetime 31536000 s");
    let short = v1::KubeconfigRequest {
        lifetime_seconds: 5,
    };
    let refused = client.kubeconfig(short).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn etcd_member_removal_preserves_quorum_and_needs_force_if_member_is_up() {
    use machine_plan::etcd::membership::{EtcdMember, MemberId};
    use machine_plan::health::probe::Probe;
    let server = start_api().await;
    let member = |id, applied| EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: Vec::new(),
        learner: false,
        leader: id == 1,
        applied,
    };
    let unreachable_reason = || Probe::Unreadable("no answer".to_owned());
    *server.control.members.lock().unwrap() = vec![
        member(1, Probe::Seen(9)),
        member(2, Probe::Seen(9)),
        member(3, unreachable_reason()),
    ];
    let mut reader = client(&server, "machined:reader").await;
    let listed = reader
        .etcd_members(v1::EtcdMembersRequest {})
        .await
        .unwrap();
    let unreachable_reason: Vec<_> = listed
        .get_ref()
        .members
        .iter()
        .map(|m| &*m.silent)
        .collect();
    assert_eq!(unreachable_reason, ["", "", "no answer"]);
    let request = |id, force| v1::EtcdRemoveMemberRequest { id, force };
    let refused = reader
        .etcd_remove_member(request(3, false))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);

    let mut admin = client(&server, "machined:admin").await;
    for (id, force, why) in [
        (4, false, "etcd has no member 4"),
        (
            2,
            false,
            "only 1 of the remaining 2 etcd voters respond, and a quorum needs 2",
        ),
        // Refused even with force, because etcd would lose its quorum.
        (
            2,
            true,
            "only 1 of the remaining 2 etcd voters respond, and a quorum needs 2",
        ),
    ] {
        let refused = admin
            .etcd_remove_member(request(id, force))
            .await
            .unwrap_err();
        assert!(refused.message().contains(why), "{id}: {refused}");
    }
    assert!(server.control.calls.lock().unwrap().is_empty());
    // Removing cp3 while cp2 is leaving is refused, because the remaining members could end up
    // without a quorum.
    *server.control.maintenance_lock.lock().unwrap() = Some(MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: "cp2".to_owned(),
        member: MemberId(2),
        purpose: LockPurpose::Leave,
        boot: "b".to_owned(),
        since: 0,
        order: None,
    });
    let refused = admin.etcd_remove_member(request(3, false)).await;
    let why = refused.unwrap_err();
    assert!(
        why.message()
            .contains("cp2 holds the maintenance lock, to leave etcd"),
        "{why}"
    );
    assert!(server.control.calls.lock().unwrap().is_empty());
    *server.control.maintenance_lock.lock().unwrap() = None;
    admin.etcd_remove_member(request(3, false)).await.unwrap();
    assert_eq!(*server.control.calls.lock().unwrap(), ["remove cp3 3"]);
    let last = server.audit().pop().unwrap();
    assert_eq!(
        (&last["method"], &last["object"]),
        (&"EtcdRemoveMember".into(), &"member 3".into())
    );

    let all = (1..=3).map(|id| member(id, Probe::Seen(9)));
    *server.control.members.lock().unwrap() = all.collect();
    let refused = admin
        .etcd_remove_member(request(2, false))
        .await
        .unwrap_err();
    assert!(
        refused
            .message()
            .contains("etcd member cp2 is still responding"),
        "{refused}"
    );
    admin.etcd_remove_member(request(2, true)).await.unwrap();

    let refused = reader
        .etcd_snapshot(v1::EtcdSnapshotRequest {})
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let mut parts = admin
        .etcd_snapshot(v1::EtcdSnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut data = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        data.extend(part.blob);
    }
    assert_eq!(data, b"some data");
    assert_eq!(server.audit().pop().unwrap()["method"], "EtcdSnapshot");
}

#[tokio::test]
async fn admins_manage_bootstrap_tokens_and_token_secrets_are_never_logged() {
    const TOKEN: &str = "abcdef.0123456789abcdef";
    let server = start_api().await;
    let request = |token: &str| v1::CreateTokenRequest {
        token: token.to_owned(),
        ..v1::CreateTokenRequest::default()
    };
    let mut operator = client(&server, "machined:operator").await;
    let refused = operator.create_token(request("")).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let refused = operator.list_tokens(v1::ListTokensRequest {}).await;
    assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);

    let mut admin = client(&server, "machined:admin").await;
    let created = admin.create_token(request(TOKEN)).await.unwrap();
    let created = created.into_inner();
    assert_eq!(
        (&*created.token, &*created.endpoint),
        (TOKEN, "10.0.2.15:6443")
    );
    assert!(created.ca_hashes[0].starts_with("sha256:") && created.expires_ms > 0);
    let own = admin.create_token(request("")).await.unwrap().into_inner();
    let (id, _) = own.token.split_once('.').unwrap();
    let data = server.control.tokens.lock().unwrap()[id]["data"].clone();
    assert_eq!(data["auth-extra-groups"].as_str().unwrap().len() % 4, 0);

    for (token, code) in [
        (TOKEN, Code::AlreadyExists),
        ("Abcdef.0123456789abcdef", Code::InvalidArgument),
    ] {
        let refused = admin.create_token(request(token)).await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
        assert!(!refused.message().contains("0123456789"), "{refused}");
    }
    let listed = admin.list_tokens(v1::ListTokensRequest {}).await.unwrap();
    assert_eq!(listed.get_ref().tokens.len(), 2);
    let mut delete = async |id: &str| {
        let id = id.to_owned();
        let done = admin.delete_token(v1::DeleteTokenRequest { id }).await;
        done.map_or_else(|refused| refused.code(), |_| Code::Ok)
    };
    assert_eq!(delete(TOKEN).await, Code::InvalidArgument);
    assert_eq!(delete("abcdef").await, Code::Ok);
    assert_eq!(delete("abcdef").await, Code::NotFound);

    let objects = server.audit();
    let objects: Vec<_> = objects
        .iter()
        .filter_map(|line| line["object"].as_str())
        .collect();
    let own = format!("token {id}");
    let expected = [
        "token abcdef",
        &own,
        "token abcdef",
        "token",
        "token",
        "token abcdef",
        "token abcdef",
    ];
    assert_eq!(objects, expected);
    let logged = format!(
        "{:?} {:?}",
        server.audit(),
        server.board.replay_events_and_subscribe(0).0
    );
    assert!(!logged.contains("0123456789"), "{logged}");
}

#[tokio::test]
async fn refuses_to_restart_services_that_the_agent_does_not_manage() {
    let server = start_api().await;
    let mut client = client(&server, "machined:operator").await;
    let mut code = async |name: &str| {
        let request = v1::RestartServiceRequest {
            name: name.to_owned(),
        };
        client.restart_service(request).await.unwrap_err().code()
    };
    assert_eq!(code("dbus-broker").await, Code::NotFound);
    assert_eq!(code("*").await, Code::InvalidArgument);
    assert!(server.control.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn logs_error_lists_units_for_a_typo_and_suggests_kubectl_logs_for_a_static_pod() {
    let server = start_api().await;
    let mut client = client(&server, "machined:operator").await;
    let mut logs = async |unit: &str| {
        let unit = unit.to_owned();
        let request = v1::LogsRequest {
            unit,
            ..Default::default()
        };
        let refused = client.logs(request).await.map(drop);
        refused.map_err(|status| (status.code(), status.message().to_owned()))
    };
    assert_eq!(logs("kubelet").await, Ok(()));
    assert_eq!(logs("").await, Ok(()));
    let (code, why) = logs("kublet").await.unwrap_err();
    assert_eq!(code, Code::NotFound);
    assert!(
        why.contains("kublet.service") && why.ends_with(" kubelet"),
        "{why}"
    );
    for pod in ["etcd", "kube-apiserver"] {
        let (code, why) = logs(pod).await.unwrap_err();
        assert_eq!(code, Code::NotFound);
        let next = format!("static pod kube-system/{pod}-cp1 has no log");
        assert!(why.contains(&next), "{why}");
    }
}

#[tokio::test]
async fn events_are_replayed_and_streams_end_with_the_server() {
    let server = start_api().await;
    server.board.emit_event("stage", "host", "settled");
    let mut client = client(&server, "machined:reader").await;
    let request = v1::EventsRequest {
        from: 1,
        follow: true,
    };
    let mut events = client.events(request).await.unwrap().into_inner();
    assert_eq!(events.message().await.unwrap().unwrap().message, "settled");
    server.board.emit_event("stage", "host", "blocked");
    assert_eq!(events.message().await.unwrap().unwrap().number, 2);
    server.stop.cancel();
    assert!(events.message().await.unwrap().is_none());
    let ended = tokio::time::timeout(super::server::SHUTDOWN_GRACE_PERIOD, server.task).await;
    ended
        .expect("an open stream must not delay server shutdown")
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn replacing_the_client_ca_rejects_open_and_new_connections_of_the_old_ca() {
    let server = start_api().await;
    let mut before = client(&server, "machined:reader").await;
    before.version(v1::VersionRequest {}).await.unwrap();
    let other = CertificateAuthority::generate(CaKind::Machine, SystemTime::now()).unwrap();
    let mut fresh = credentials();
    fresh.client_ca_pem = Some(other.certificate_pem().to_owned());
    server.server_tls.replace_credentials(&fresh).unwrap();
    let old = cluster().client("alice", "machined:admin");
    assert!(is_rejected_by_tls(&server, Some(&old)).await);
    let new = fixture::client(&other, "bob", "machined:reader");
    let (channel, _) = channel(server.address, Some(&new)).await.unwrap();
    MachineClient::new(channel)
        .version(v1::VersionRequest {})
        .await
        .unwrap();
    before.version(v1::VersionRequest {}).await.unwrap_err();

    let mut broken = credentials();
    broken.key = machine_pki::Secret::new("no key".to_owned());
    assert!(server.server_tls.replace_credentials(&broken).is_err());
    assert!(
        is_rejected_by_tls(&server, Some(&old)).await,
        "a failed replacement must keep the current credentials"
    );
}
