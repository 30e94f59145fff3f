//! Tests the enrolment API of a machine in maintenance mode over real TLS, with an enrolment code
//! and with an enrolment bundle.

use machine_pki::code::{EnrolmentCode, EnrolmentProofSender};
use machined_proto::v1::enrolment_service_client::EnrolmentServiceClient;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use prost::Message;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tonic::Code;
use tonic::transport::Channel;

use super::*;
use crate::api::fixture::{self, channel, cluster, credentials};
use crate::status::StatusBoard;

type Codes = Arc<std::sync::Mutex<Vec<EnrolmentCode>>>;

struct MaintenanceServer {
    address: std::net::SocketAddr,
    codes: Codes,
    ledger: Arc<Ledger>,
    stop: CancellationToken,
    task: JoinHandle<Result<MaintenanceModeOutcome, ApiServeError>>,
    directory: tempfile::TempDir,
}

async fn start_server(anchor: EnrolmentAuthMethod, codes: Codes) -> MaintenanceServer {
    let directory = tempfile::tempdir().unwrap();
    let ledger = fixture::ledger(directory.path());
    let board = Arc::new(StatusBoard::default());
    let audit = AuditLog::new(&directory.path().join("audit.log"), Arc::clone(&board));
    let (listener, address) = fixture::listener().await;
    let stop = CancellationToken::new();
    let task = tokio::spawn(serve_enrolment(
        listener,
        anchor,
        Arc::clone(&ledger),
        audit,
        Arc::clone(&board),
        None,
        stop.clone(),
    ));
    MaintenanceServer {
        address,
        codes,
        ledger,
        stop,
        task,
        directory,
    }
}

async fn start_server_with_code() -> MaintenanceServer {
    let codes = Codes::default();
    let keep = Arc::clone(&codes);
    let show = Box::new(move |code: &EnrolmentCode| keep.lock().unwrap().push(code.clone()));
    let server = start_server(EnrolmentAuthMethod::Code { show }, codes).await;
    while server.codes.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    server
}

impl MaintenanceServer {
    fn code(&self) -> EnrolmentCode {
        self.codes.lock().unwrap().last().unwrap().clone()
    }

    fn audit(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("audit.log")).unwrap_or_default()
    }
}

type EnrolmentClient = EnrolmentServiceClient<Channel>;

async fn prove(client: &mut EnrolmentClient, proof: &[u8]) -> Result<Vec<u8>, Status> {
    let request = v1::ProveRequest {
        proof: proof.to_vec(),
    };
    client
        .prove(request)
        .await
        .map(|response| response.into_inner().proof)
}

async fn enrol(client: &mut EnrolmentClient, document: &str, dry_run: bool) -> Result<u64, Status> {
    let request = v1::EnrolRequest {
        document: document.as_bytes().to_vec(),
        dry_run,
        sent_ms: 1_700_000_000_000,
    };
    client
        .enrol(request)
        .await
        .map(|response| response.into_inner().generation)
}

#[tokio::test]
async fn enrolment_with_code_validates_stores_and_audits_the_config() {
    let machine = start_server_with_code().await;
    let (channel_, exporter) = channel(machine.address, None).await.unwrap();
    let mut client = EnrolmentClient::new(channel_);
    let code = machine.code();

    let machine_proof = prove(
        &mut client,
        &code.compute_proof(EnrolmentProofSender::Client, &exporter),
    )
    .await
    .unwrap();
    assert!(
        code.verify_proof(EnrolmentProofSender::Machine, &exporter, &machine_proof),
        "the machine must also prove that it knows the code"
    );

    assert_eq!(
        enrol(&mut client, &cluster().control_plane, true)
            .await
            .unwrap(),
        0
    );
    assert!(
        machine.ledger.active_config().is_none(),
        "a dry run stores nothing"
    );

    let refused = enrol(
        &mut client,
        "apiVersion: machined/v1\nkind: MachineConfig\nx: 1\n",
        false,
    )
    .await
    .unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let problems = v1::Problems::decode(refused.details()).unwrap().problems;
    assert!(
        problems.len() > 1,
        "all problems must be reported at once: {problems:?}"
    );
    assert!(problems.iter().any(|p| p.line == 3), "{problems:?}");

    let refused = enrol(&mut client, &cluster().config, false)
        .await
        .unwrap_err();
    assert_eq!(
        refused.code(),
        Code::FailedPrecondition,
        "a config without a machine CA must be rejected"
    );

    assert_eq!(
        enrol(&mut client, &cluster().control_plane, false)
            .await
            .unwrap(),
        1
    );
    let outcome = machine.task.await.unwrap().unwrap();
    assert_eq!(outcome, MaintenanceModeOutcome::Enrolled { generation: 1 });
    let current = machine.ledger.active_config().unwrap();
    assert_eq!(current.generation.by, "enrolment code");
    assert_eq!(current.generation.sent_ms, Some(1_700_000_000_000));
    assert_eq!(current.text.expose(), cluster().control_plane);
    let audit = std::fs::read_to_string(machine.directory.path().join("audit.log")).unwrap();
    assert!(
        audit.lines().last().unwrap().contains("\"generation\":1"),
        "{audit}"
    );
    assert!(!audit.contains("PRIVATE KEY") && !audit.contains(&code.to_string()));
}

#[tokio::test]
async fn config_from_an_unauthenticated_client_is_rejected_without_parsing() {
    let machine = start_server_with_code().await;
    let (channel_, exporter) = channel(machine.address, None).await.unwrap();
    let mut client = EnrolmentClient::new(channel_.clone());
    // An invalid and a valid config get the same response, because neither is parsed.
    for document in ["nonsense: [", &cluster().control_plane] {
        for dry_run in [true, false] {
            let refused = enrol(&mut client, document, dry_run).await.unwrap_err();
            assert_eq!(refused.code(), Code::Unauthenticated);
            assert!(refused.details().is_empty());
        }
    }
    let other = MachineServiceClient::new(channel_)
        .version(v1::VersionRequest {})
        .await;
    assert_eq!(other.unwrap_err().code(), Code::Unauthenticated);

    let long = prove(&mut client, &[0; MAX_PROOF_MESSAGE_BYTES + 1])
        .await
        .unwrap_err();
    assert!(
        matches!(long.code(), Code::OutOfRange | Code::ResourceExhausted),
        "{long:?}"
    );
    let wrong = EnrolmentCode::generate()
        .unwrap()
        .compute_proof(EnrolmentProofSender::Client, &exporter);
    assert_eq!(
        prove(&mut client, &wrong).await.unwrap_err().code(),
        Code::Unauthenticated
    );
    let refused = enrol(&mut client, &cluster().control_plane, false)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert!(machine.ledger.active_config().is_none());
    assert!(
        machine.audit().contains("stranger"),
        "a wrong proof must be in the audit log"
    );
}

#[tokio::test]
async fn proof_of_enrolment_code_is_valid_only_on_its_own_connection() {
    let machine = start_server_with_code().await;
    let (first, exporter) = channel(machine.address, None).await.unwrap();
    let (second, _) = channel(machine.address, None).await.unwrap();
    let proof = machine
        .code()
        .compute_proof(EnrolmentProofSender::Client, &exporter);
    prove(&mut EnrolmentClient::new(first), &proof)
        .await
        .unwrap();

    let mut second = EnrolmentClient::new(second);
    let refused = enrol(&mut second, &cluster().control_plane, false)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    let replayed = prove(&mut second, &proof).await.unwrap_err();
    assert_eq!(replayed.code(), Code::Unauthenticated);
}

/// Starts a TLS proxy with its own certificate that forwards traffic in both directions.
async fn man_in_the_middle(
    machine: std::net::SocketAddr,
    exporter_sender: tokio::sync::oneshot::Sender<[u8; 32]>,
) -> std::net::SocketAddr {
    let (listener, address) = fixture::listener().await;
    tokio::spawn(async move {
        let front = ServerTls::new(
            &ServerCredentials::temporary_for_enrolment(SystemTime::now()).unwrap(),
            Arc::default(),
        )
        .unwrap();
        let (victim, _) = listener.accept().await.unwrap();
        let mut victim = TlsAcceptor::from(front.current_config())
            .accept(victim)
            .await
            .unwrap();
        let mut machine = fixture::connect(machine, &fixture::tls(None))
            .await
            .unwrap();
        let _ = exporter_sender.send(fixture::exporter(machine.get_ref().1));
        let _ = tokio::io::copy_bidirectional(&mut victim, &mut machine).await;
    });
    address
}

#[tokio::test]
async fn code_proof_relayed_by_a_tls_proxy_is_rejected_by_both_machine_and_client() {
    let machine = start_server_with_code().await;
    let (exporter_sender, exporter_receiver) = tokio::sync::oneshot::channel();
    let proxy = man_in_the_middle(machine.address, exporter_sender).await;
    let (channel_, exporter) = channel(proxy, None).await.unwrap();
    let mut client = EnrolmentClient::new(channel_);
    let code = machine.code();

    // The machine rejects the operator's proof, because the proof is bound to another connection.
    let refused = prove(
        &mut client,
        &code.compute_proof(EnrolmentProofSender::Client, &exporter),
    )
    .await
    .unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    let refused = enrol(&mut client, &cluster().control_plane, false)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert!(machine.ledger.active_config().is_none());

    // The operator would likewise reject a proof that the machine made for its connection to the
    // proxy.
    let proxy_exporter = exporter_receiver.await.unwrap();
    assert_ne!(proxy_exporter, exporter);
    assert!(!code.verify_proof(
        EnrolmentProofSender::Machine,
        &exporter,
        &code.compute_proof(EnrolmentProofSender::Machine, &proxy_exporter)
    ));
}

#[tokio::test]
async fn only_one_of_two_concurrent_enrolments_succeeds() {
    let machine = start_server_with_code().await;
    let (first, exporter) = channel(machine.address, None).await.unwrap();
    let (second, other) = channel(machine.address, None).await.unwrap();
    let (mut first, mut second) = (EnrolmentClient::new(first), EnrolmentClient::new(second));
    let code = machine.code();
    prove(
        &mut first,
        &code.compute_proof(EnrolmentProofSender::Client, &exporter),
    )
    .await
    .unwrap();
    prove(
        &mut second,
        &code.compute_proof(EnrolmentProofSender::Client, &other),
    )
    .await
    .unwrap();
    // One call wins. The other gets an error, or finds that the server has stopped.
    let document = &cluster().control_plane;
    let (one, two) = tokio::join!(
        enrol(&mut first, document, false),
        enrol(&mut second, document, false)
    );
    assert_eq!(
        u8::from(one.is_ok()) + u8::from(two.is_ok()),
        1,
        "{one:?} {two:?}"
    );
    assert_eq!(
        machine.task.await.unwrap().unwrap(),
        MaintenanceModeOutcome::Enrolled { generation: 1 }
    );
    assert_eq!(machine.ledger.list_generations().len(), 1);
    assert!(
        channel(machine.address, None).await.is_err(),
        "the enrolment server must have stopped listening"
    );
}

fn anchor() -> EnrolmentAuthMethod {
    EnrolmentAuthMethod::Credential(credentials())
}

#[tokio::test]
async fn enrolment_with_bundle_requires_an_admin_certificate() {
    let machine = start_server(anchor(), Codes::default()).await;
    assert!(
        refused_by_tls(machine.address, None).await,
        "a client without a certificate must be rejected"
    );
    let other_ca = machine_pki::CertificateAuthority::generate(
        machine_pki::CaKind::Machine,
        SystemTime::now(),
    )
    .unwrap();
    let forged = fixture::client(&other_ca, "eve", "machined:admin");
    assert!(
        refused_by_tls(machine.address, Some(&forged)).await,
        "a certificate from another CA must be rejected"
    );

    let operator = cluster().client("olga", "machined:operator");
    let (channel_, _) = channel(machine.address, Some(&operator)).await.unwrap();
    let refused = enrol(&mut EnrolmentClient::new(channel_), "nonsense: [", false)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);

    let admin = cluster().client("alice", "machined:admin");
    let (channel_, exporter) = channel(machine.address, Some(&admin)).await.unwrap();
    let mut client = EnrolmentClient::new(channel_);
    let refused = prove(&mut client, &exporter).await.unwrap_err();
    assert_eq!(
        refused.code(),
        Code::FailedPrecondition,
        "a machine with an enrolment bundle has no code to prove"
    );
    assert_eq!(
        enrol(&mut client, &cluster().control_plane, false)
            .await
            .unwrap(),
        1
    );
    assert_eq!(
        machine.task.await.unwrap().unwrap(),
        MaintenanceModeOutcome::Enrolled { generation: 1 }
    );
    assert_eq!(
        machine.ledger.active_config().unwrap().generation.by,
        "alice"
    );
}

/// In TLS 1.3, the client finishes its handshake before the server verifies the client certificate,
/// so a rejection shows up only in the first call.
async fn refused_by_tls(
    address: std::net::SocketAddr,
    certificate: Option<&machine_pki::IssuedCertificate>,
) -> bool {
    match channel(address, certificate).await {
        Err(_) => true,
        Ok((channel_, _)) => {
            let refused = enrol(&mut EnrolmentClient::new(channel_), "", true)
                .await
                .unwrap_err();
            matches!(
                refused.code(),
                Code::Unknown | Code::Unavailable | Code::Cancelled
            )
        }
    }
}

#[tokio::test]
async fn an_oversized_message_is_refused() {
    let machine = start_server(anchor(), Codes::default()).await;
    let admin = cluster().client("alice", "machined:admin");
    let (channel_, _) = channel(machine.address, Some(&admin)).await.unwrap();
    let mut client = EnrolmentClient::new(channel_);
    let huge = "#".repeat(machined_proto::MESSAGE_LIMIT + 1);
    let refused = enrol(&mut client, &huge, false).await.unwrap_err();
    assert!(
        matches!(refused.code(), Code::OutOfRange | Code::ResourceExhausted),
        "{refused:?}"
    );
    let large = "#".repeat(machined_proto::DOCUMENT_LIMIT + 1);
    let refused = enrol(&mut client, &large, false).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    machine.stop.cancel();
    assert_eq!(
        machine.task.await.unwrap().unwrap(),
        MaintenanceModeOutcome::Stopped
    );
}

#[tokio::test]
async fn long_list_of_config_problems_is_truncated_with_a_count() {
    let machine = start_server(anchor(), Codes::default()).await;
    let admin = cluster().client("alice", "machined:admin");
    let (channel_, _) = channel(machine.address, Some(&admin)).await.unwrap();
    let unknown: String = (0..500).map(|n| format!("unknownKey{n}: {n}\n")).collect();
    let document = format!("{}{unknown}", cluster().config);
    let refused = enrol(&mut EnrolmentClient::new(channel_), &document, true)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
    let problems = v1::Problems::decode(refused.details()).unwrap().problems;
    assert!(problems.len() > 20, "{}", problems.len());
    assert!(
        problems.last().unwrap().message.contains("more problems"),
        "{problems:?}"
    );
}

#[tokio::test]
async fn idle_connections_do_not_delay_server_shutdown() {
    let machine = start_server_with_code().await;
    let _idle_tls = fixture::connect(machine.address, &fixture::tls(None))
        .await
        .unwrap();
    let _idle_tcp = tokio::net::TcpStream::connect(machine.address)
        .await
        .unwrap();
    machine.stop.cancel();
    let outcome = tokio::time::timeout(2 * server::SHUTDOWN_GRACE_PERIOD, machine.task).await;
    assert_eq!(
        outcome.expect("the server must stop").unwrap().unwrap(),
        MaintenanceModeOutcome::Stopped
    );
}

#[tokio::test]
async fn client_disconnect_during_enrolment_either_completes_it_or_stores_no_config() {
    let machine = start_server_with_code().await;
    let (channel_, exporter) = channel(machine.address, None).await.unwrap();
    let mut client = EnrolmentClient::new(channel_);
    let code = machine.code();
    prove(
        &mut client,
        &code.compute_proof(EnrolmentProofSender::Client, &exporter),
    )
    .await
    .unwrap();
    // Disconnect just after sending the config. If the config arrived, the enrolment must complete.
    let call = async move { enrol(&mut client, &cluster().control_plane, false).await };
    let _ = tokio::time::timeout(std::time::Duration::from_millis(3), call).await;
    let outcome = tokio::time::timeout(std::time::Duration::from_secs(2), machine.task).await;
    match outcome {
        Ok(outcome) => {
            assert_eq!(
                outcome.unwrap().unwrap(),
                MaintenanceModeOutcome::Enrolled { generation: 1 }
            );
            assert!(machine.ledger.active_config().is_some());
        }
        Err(_) => assert!(machine.ledger.active_config().is_none()),
    }
}
