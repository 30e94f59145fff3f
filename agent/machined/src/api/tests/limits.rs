//! Tests the limits on a caller's connections, request sizes, request rate and access to secrets.

use std::sync::Arc;

use machine_pki::CsrWithKey;
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::{ObservedFile, ObservedState};
use machine_plan::reconcile::stages::plan_all_stages;
use machine_plan::render::files::FileContent;
use tokio::io::AsyncWriteExt;

use super::*;
use crate::status::{MachineStatus, ReconcilePass};

#[tokio::test]
async fn connection_is_closed_when_the_client_certificate_expires() {
    let server = start_api().await;
    let short = fixture::admin_for(Duration::from_secs(3));
    let (channel, _) = channel(server.address, Some(&short)).await.unwrap();
    let mut client = MachineClient::new(channel);
    client.version(v1::VersionRequest {}).await.unwrap();
    let follow = v1::EventsRequest {
        from: 0,
        follow: true,
    };
    let mut events = client.events(follow).await.unwrap().into_inner();
    let stream_end = async { while let Ok(Some(_)) = events.message().await {} };
    tokio::time::timeout(Duration::from_secs(20), stream_end)
        .await
        .expect("the event stream must end");
    client.version(v1::VersionRequest {}).await.unwrap_err();
}

#[tokio::test]
async fn oversized_health_and_signing_requests_with_a_worker_certificate_are_rejected_unread() {
    let server = start_api().await;
    let machine = cluster().machine("w1");
    let (channel, _) = channel(server.address, Some(&machine)).await.unwrap();
    let service = "x".repeat(20 << 10);
    let mut health = HealthClient::new(channel.clone());
    let refused = health
        .check(HealthCheckRequest { service })
        .await
        .unwrap_err();
    assert_ne!(
        refused.code(),
        Code::NotFound,
        "the oversized request must not be read"
    );
    let request = v1::SignCertificateRequest {
        csr_pem: "x".repeat(20 << 10),
        purpose: v1::CertificatePurpose::MachineApi.into(),
    };
    let sign = MachineClient::new(channel).sign_certificate(request).await;
    sign.unwrap_err();
    assert!(
        server.audit().is_empty(),
        "the oversized request must not be read"
    );
}

#[tokio::test]
async fn signing_is_rate_limited_per_machine_to_protect_the_audit_log() {
    let server = start_api().await;
    let csr = CsrWithKey::generate("w1").unwrap().csr_pem;
    let mut codes = Vec::new();
    let machine = cluster().machine("w1");
    let (w1, _) = channel(server.address, Some(&machine)).await.unwrap();
    let mut w1 = MachineClient::new(w1);
    let request = || v1::SignCertificateRequest {
        csr_pem: csr.clone(),
        purpose: v1::CertificatePurpose::MachineApi.into(),
    };
    for _ in 0..200 {
        codes.push(
            w1.sign_certificate(request())
                .await
                .map_err(|e| e.code())
                .err(),
        );
    }
    assert_eq!(codes[0], None);
    assert_eq!(codes[199], Some(Code::ResourceExhausted));
    let lines = server.audit().len();
    assert!(lines <= 120, "{lines} lines");
    // Other machines are not rate-limited.
    let machine = cluster().machine("w2");
    let (w2, _) = channel(server.address, Some(&machine)).await.unwrap();
    MachineClient::new(w2)
        .sign_certificate(request())
        .await
        .unwrap();
}

#[tokio::test]
async fn inspect_output_for_the_reader_role_omits_digests_of_secret_files() {
    let server = start_api().await;
    let password = "registries:\n  docker.io: {username: nodes, password: harbour}\n";
    let document = format!("{}{password}", cluster().control_plane);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
    let secrets = bundle.secrets.as_ref().unwrap();
    let desired = DesiredState::new(&bundle.config, secrets, &facts, None, None);
    let units = [&desired.runtime, &desired.kubelet];
    let files = units.into_iter().flatten().flat_map(|unit| &unit.files);
    let secret = files.filter(|file| matches!(file.content, FileContent::Secret(_)));
    let secret: Vec<_> = secret.cloned().collect();
    assert!(!secret.is_empty());
    let observed_files = secret.iter().map(|file| {
        let (digest, mode) = (file.digest(), file.mode);
        (
            file.path.clone(),
            Probe::Seen(ObservedFile { digest, mode }),
        )
    });
    let mut observed = ObservedState::default();
    observed.host.files = observed_files.collect();
    let last = ReconcilePass {
        plan: plan_all_stages(&desired, &observed, 0),
        observed,
        desired: Arc::new(desired),
    };
    server
        .board
        .publish_reconcile_pass(MachineStatus::default(), last);
    let mut reader = client(&server, "machined:reader").await;
    for what in [
        v1::Intermediate::Observed,
        v1::Intermediate::Desired,
        v1::Intermediate::Plan,
    ] {
        let what = what.into();
        let shown = reader.inspect(v1::InspectRequest { what }).await.unwrap();
        let shown = shown.into_inner().json;
        for file in &secret {
            assert!(
                shown.len() > 100 && !shown.contains(&file.digest()),
                "{}",
                file.path
            );
        }
    }
}

#[tokio::test]
async fn logs_are_redacted_unless_an_admin_requests_raw_output() {
    let bundle = machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap();
    let secrets = bundle.secrets.unwrap();
    let key = secrets.encryption.key.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let journal = folder.path().join("journalctl");
    let script = format!(
        "#!/bin/sh\necho '{{\"MESSAGE\":\"it is {}\"}}'\n",
        key.expose()
    );
    machine_node::durable::write_atomically(&journal, script.as_bytes(), 0o755).unwrap();
    let server = fixture::start_api_with_journal(journal).await;
    for (organization, raw, expected) in [
        (
            "machined:operator",
            false,
            Ok("it is <redacted>".to_owned()),
        ),
        ("machined:operator", true, Err(Code::PermissionDenied)),
        ("machined:admin", false, Ok("it is <redacted>".to_owned())),
        (
            "machined:admin",
            true,
            Ok(format!("it is {}", key.expose())),
        ),
    ] {
        let mut client = client(&server, organization).await;
        let request = v1::LogsRequest {
            raw,
            ..Default::default()
        };
        let first_line = match client.logs(request).await {
            Ok(lines) => Ok(lines.into_inner().message().await.unwrap().unwrap().message),
            Err(refused) => Err(refused.code()),
        };
        assert_eq!(first_line, expected, "{organization}, raw: {raw}");
        let request = v1::DmesgRequest {
            raw,
            ..Default::default()
        };
        let kernel = client.dmesg(request).await.map(drop).map_err(|e| e.code());
        assert_eq!(kernel.err(), expected.err(), "{organization}, raw: {raw}");
    }
}

/// One address opens as many connections as it can, some idle and some sending garbage, while an
/// operator connects from another address.
#[tokio::test]
async fn operator_can_connect_during_a_connection_flood() {
    let server = start_api().await;
    let address = server.address;
    let flood = tokio::spawn(async move {
        let mut held = std::collections::VecDeque::new();
        for number in 0_u64.. {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.66:0".parse().unwrap()).unwrap();
            let Ok(mut stream) = socket.connect(address).await else {
                continue;
            };
            if number % 2 == 0 {
                let _ = stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await;
            }
            held.push_back(stream);
            if held.len() > 200 {
                held.pop_front();
            }
            tokio::task::yield_now().await;
        }
    });
    for _ in 0..20 {
        let mut operator = client(&server, "machined:operator").await;
        operator.version(v1::VersionRequest {}).await.unwrap();
    }
    assert!(!flood.is_finished());
    flood.abort();
}
