//! A fake machine API server with real TLS, real gRPC and canned responses.

pub mod key_rotation;

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use machine_pki::code::{EnrolmentCode, EnrolmentProofSender};
use machine_pki::{CaKind, CertificateAuthority, IssuedCertificate, LeafCertificateSpec, TlsUsage};
use machined_proto::v1::enrolment_service_server::{EnrolmentService, EnrolmentServiceServer};
use machined_proto::v1::key_rotation_service_server::KeyRotationServiceServer;
use machined_proto::v1::machine_service_server::{MachineService, MachineServiceServer};
use machined_proto::v1::*;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};

/// The fake machine's enrolment state, which decides how it authenticates clients.
#[derive(Clone)]
#[allow(dead_code, reason = "each test file uses only part of this module")]
pub enum FakeMode {
    /// Has a config, and accepts clients of the given CA.
    Configured,
    /// Waits for its first config, and accepts clients of the given CA.
    Credential,
    /// Waits for its first config, and accepts this enrolment code.
    Code(String),
    /// Impersonates a machine with an enrolment code by echoing the client's proof.
    EchoesProof,
}

/// The fake machine's state and the requests that it received, shared with the test.
#[derive(Clone, Default)]
pub struct FakeState {
    /// Whether `GetConfig` returns chart records only on request, which an older agent does not do.
    pub redacts_chart_records: Arc<std::sync::atomic::AtomicBool>,
    pub documents: Arc<Mutex<Vec<Vec<u8>>>>,
    /// The stored configs, by generation. Other generations have a placeholder text.
    pub configs: Arc<Mutex<std::collections::BTreeMap<u64, String>>>,
    /// The diff in every `ApplyConfig` response.
    pub diff: String,
    pub proofs: Arc<Mutex<u32>>,
    pub snapshots: Arc<std::sync::atomic::AtomicU32>,
    /// The actions performed, each prefixed with the machine's name. Several machines may share
    /// this log.
    pub done: Arc<Mutex<Vec<String>>>,
    pub boots: Arc<std::sync::atomic::AtomicU32>,
    /// The number of status requests since the last boot or config change.
    pub status_requests: Arc<std::sync::atomic::AtomicU32>,
    pub behavior: FakeBehavior,
    /// The log lines that the machine returns after its greeting.
    pub log_lines: Arc<Mutex<Vec<String>>>,
    /// The installed OS versions. Empty names simulate an agent that reports none.
    pub system: Arc<Mutex<SystemVersions>>,
    /// Redacts the secrets of the machine's config from its logs.
    pub scrubber: Arc<Mutex<machine_config::SecretScrubber>>,
    /// Whether the installer finds an installation on the first disk.
    pub is_installed: bool,
    /// The number of config generations that the history lists after the first two.
    pub later_generations: Arc<std::sync::atomic::AtomicU64>,
    /// The user who has stored all config generations.
    pub config_author: Arc<Mutex<String>>,
    /// `None` simulates an agent that cannot rotate keys.
    pub rotation: Option<key_rotation::FakeRotation>,
}

/// How the fake machine responds to operations.
#[derive(Clone, Copy, Default, PartialEq)]
#[allow(dead_code, reason = "each test file uses only part of this module")]
pub enum FakeBehavior {
    #[default]
    Healthy,
    /// Refuses operations unless they are forced.
    Refuses,
    /// Never becomes healthy again after an operation.
    Unhealthy,
    /// Cannot go down, because a PodDisruptionBudget blocks the eviction of a pod.
    DrainBlocked,
    /// A new OS version fails its health checks and is rolled back.
    RollsBack,
    /// Loses power during the drain of an upgrade, and boots the old version.
    LosesPower,
}

#[derive(Clone)]
struct FakeMachine {
    name: String,
    mode: FakeMode,
    state: FakeState,
}

impl FakeMachine {
    /// After a failed trial boot, the first response still comes from the failed version, before it
    /// reboots.
    fn system(&self) -> SystemVersions {
        let mut system = self.state.system.lock().unwrap();
        let answer = system.clone();
        if system.state == "went-back" && system.running == system.tried {
            (system.running, system.other) = (answer.other.clone(), answer.running.clone());
        }
        answer
    }
}

#[allow(dead_code, reason = "each test file uses only part of this module")]
pub fn generate_ca() -> CertificateAuthority {
    CertificateAuthority::generate(CaKind::Machine, SystemTime::now()).unwrap()
}

fn leaf(ca: &CertificateAuthority, name: &str, organization: &str) -> IssuedCertificate {
    let request = LeafCertificateSpec {
        common_name: name.into(),
        organizations: vec![organization.into()],
        usage: TlsUsage::Server,
        dns: [name.to_owned()].into(),
        ips: Default::default(),
        lifetime: Duration::from_secs(3600),
    };
    ca.issue(&request, SystemTime::now()).unwrap()
}

impl FakeMachine {
    fn record_action(&self, what: &str) {
        let line = format!("{} {what}", self.name);
        let mut done = self.state.done.lock().unwrap();
        if done.last() != Some(&line) {
            done.push(line);
        }
    }

    /// Returns the greeting followed by the configured log lines, with secrets removed if `redact`
    /// is set.
    fn logged(&self, greeting: String, redact: bool) -> Vec<LogLine> {
        let lines = self.state.log_lines.lock().unwrap().clone();
        let line = |message: String| LogLine {
            message: if redact {
                self.state.scrubber.lock().unwrap().scrub(message)
            } else {
                message
            },
            ..Default::default()
        };
        std::iter::once(greeting).chain(lines).map(line).collect()
    }

    fn simulate_reboot(&self, force: bool) -> Result<(), Status> {
        if self.state.behavior == FakeBehavior::Refuses && !force {
            return Err(Status::failed_precondition("etcd would lose its quorum"));
        }
        if self.state.behavior == FakeBehavior::DrainBlocked {
            return Ok(());
        }
        self.state.boots.fetch_add(1, Ordering::SeqCst);
        self.state.status_requests.store(0, Ordering::SeqCst);
        Ok(())
    }

    /// Whether the machine reports itself healthy. After an operation, the first status request
    /// reports unhealthy; with the `Unhealthy` behavior, all of them do.
    fn is_healthy(&self) -> bool {
        let requests = self.state.status_requests.fetch_add(1, Ordering::SeqCst);
        let touched = !self.state.done.lock().unwrap().is_empty();
        let stays_unhealthy = self.state.behavior == FakeBehavior::Unhealthy && touched;
        let healthy = !stays_unhealthy && (requests > 0 || !touched);
        // A status request before this machine's own action races with the other machines' actions.
        let prefix = format!("{} ", self.name);
        let has_acted =
            (self.state.done.lock().unwrap().iter()).any(|line| line.starts_with(&prefix));
        if healthy && has_acted {
            self.record_action("well");
        }
        healthy
    }
}

/// Starts a machine named `cp1` on a free port of the loopback address.
#[allow(dead_code, reason = "each test file uses only part of this module")]
pub fn start(ca: &CertificateAuthority, mode: FakeMode) -> (u16, FakeState) {
    start_as(ca, "cp1", mode, FakeState::default())
}

/// Starts a machine with the given name and state on a free loopback port.
pub fn start_as(
    ca: &CertificateAuthority,
    name: &str,
    mode: FakeMode,
    state: FakeState,
) -> (u16, FakeState) {
    let organization = match mode {
        FakeMode::Configured => "machined:node",
        FakeMode::Credential => "machined:enrolment",
        _ => "machined:maintenance",
    };
    let issued = leaf(ca, name, organization);
    let chain = vec![CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(issued.key.expose().as_bytes()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap();
    let builder = match mode {
        FakeMode::Configured | FakeMode::Credential => {
            let mut roots = RootCertStore::empty();
            let pem = ca.certificate_pem().as_bytes();
            roots
                .add(CertificateDer::from_pem_slice(pem).unwrap())
                .unwrap();
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            builder.with_client_cert_verifier(verifier.unwrap())
        }
        _ => builder.with_no_client_auth(),
    };
    let mut config = builder.with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let fake = FakeMachine {
        name: name.to_owned(),
        mode,
        state: state.clone(),
    };
    let (send, port) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(serve(config, fake, send));
    });
    (port.recv().unwrap(), state)
}

async fn serve(config: ServerConfig, fake: FakeMachine, port: std::sync::mpsc::Sender<u16>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    port.send(listener.local_addr().unwrap().port()).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (send, accepted) = tokio::sync::mpsc::channel(4);
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let (acceptor, send) = (acceptor.clone(), send.clone());
            tokio::spawn(async move {
                if let Ok(stream) = acceptor.accept(tcp).await {
                    let _ = send
                        .send(Ok::<_, std::io::Error>(Accepted::new(stream)))
                        .await;
                }
            });
        }
    });
    let mut server = tonic::transport::Server::builder();
    let rotation = fake.state.rotation.clone();
    let mut router = match fake.mode {
        FakeMode::Configured => server.add_service(MachineServiceServer::new(fake)),
        _ => server.add_service(EnrolmentServiceServer::new(fake)),
    };
    if let Some(rotation) = rotation {
        router = router.add_service(KeyRotationServiceServer::new(rotation));
    }
    let incoming = tokio_stream::wrappers::ReceiverStream::new(accepted);
    router.serve_with_incoming(incoming).await.unwrap();
}

/// A TLS stream that passes its exported keying material to the gRPC calls on it.
struct Accepted {
    inner: TlsStream<tokio::net::TcpStream>,
    exporter: Exporter,
}

#[derive(Clone)]
struct Exporter([u8; 32]);

impl Accepted {
    fn new(inner: TlsStream<tokio::net::TcpStream>) -> Self {
        let label = b"EXPORTER-machined-enrolment";
        let exporter = inner
            .get_ref()
            .1
            .export_keying_material([0; 32], label, None)
            .unwrap();
        Self {
            inner,
            exporter: Exporter(exporter),
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = Exporter;
    fn connect_info(&self) -> Exporter {
        self.exporter.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, data)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

type Answer<T> = Result<Response<T>, Status>;

fn answer<T>(value: T) -> Answer<T> {
    Ok(Response::new(value))
}

#[tonic::async_trait]
impl EnrolmentService for FakeMachine {
    async fn prove(&self, request: Request<ProveRequest>) -> Answer<ProveResponse> {
        *self.state.proofs.lock().unwrap() += 1;
        let Exporter(exporter) = request.extensions().get::<Exporter>().unwrap().clone();
        let proof = request.into_inner().proof;
        let FakeMode::Code(code) = &self.mode else {
            return answer(ProveResponse { proof });
        };
        let code = EnrolmentCode::parse(code).unwrap();
        if !code.verify_proof(EnrolmentProofSender::Client, &exporter, &proof) {
            return Err(Status::permission_denied("the proof does not fit"));
        }
        answer(ProveResponse {
            proof: code
                .compute_proof(EnrolmentProofSender::Machine, &exporter)
                .to_vec(),
        })
    }
    async fn enrol(&self, request: Request<EnrolRequest>) -> Answer<EnrolResponse> {
        self.state
            .documents
            .lock()
            .unwrap()
            .push(request.into_inner().document);
        answer(EnrolResponse { generation: 1 })
    }

    type InstallStream = Stream<InstallResponse>;

    async fn install(&self, request: Request<InstallRequest>) -> Answer<Self::InstallStream> {
        let request = request.into_inner();
        let disk = |device: &str, serial: &str, holds: &str| Disk {
            device: device.into(),
            model: "Acme X1".into(),
            serial: serial.into(),
            bytes: 480_103_981_056,
            holds: holds.into(),
            ..Default::default()
        };
        let requested = request.disk.unwrap_or_default();
        let device = if request.document.is_empty() {
            ""
        } else if requested.serial == "S2" {
            "/dev/sdb"
        } else {
            "/dev/sda"
        };
        let contents = if self.state.is_installed {
            "a machined installation"
        } else {
            "empty"
        };
        let plan = InstallPlan {
            disks: vec![
                disk("/dev/sda", "S1", contents),
                disk("/dev/sdb", "S2", "ext4 \"photos\""),
            ],
            device: device.into(),
            ..InstallPlan::default()
        };
        let mut answers = vec![InstallResponse {
            plan: Some(plan),
            ..Default::default()
        }];
        if !request.dry_run && !device.is_empty() {
            self.state.documents.lock().unwrap().push(request.document);
            let steps = [("copying", 40), ("restarting", 100)];
            answers.extend(steps.map(|(step, percent)| InstallResponse {
                plan: None,
                step: step.into(),
                percent,
            }));
        }
        stream(answers)
    }
}

type Stream<T> = Pin<Box<dyn tokio_stream::Stream<Item = Result<T, Status>> + Send>>;

fn stream<T: Send + 'static>(items: Vec<T>) -> Answer<Stream<T>> {
    answer(Box::pin(tokio_stream::iter(items.into_iter().map(Ok))))
}

#[tonic::async_trait]
impl MachineService for FakeMachine {
    async fn version(&self, _: Request<VersionRequest>) -> Answer<VersionResponse> {
        answer(VersionResponse {
            version: "9.9.9".into(),
            role: "controlplane".into(),
            kubernetes_version: machine_config::KubernetesVersion::NEWEST.to_string(),
            boot_id: self.state.boots.load(Ordering::SeqCst).to_string(),
            ..Default::default()
        })
    }
    async fn apply_config(
        &self,
        request: Request<ApplyConfigRequest>,
    ) -> Answer<ApplyConfigResponse> {
        let request = request.into_inner();
        if request.expected_generation == 7 {
            return Err(Status::failed_precondition(
                "the newest generation is 2, not 7",
            ));
        }
        if request.dry_run && self.state.behavior == FakeBehavior::Refuses {
            return Err(Status::failed_precondition("others cannot read by it yet"));
        }
        self.state.documents.lock().unwrap().push(request.document);
        self.state.status_requests.store(0, Ordering::SeqCst);
        self.record_action(if request.dry_run { "check" } else { "apply" });
        answer(ApplyConfigResponse {
            generation: 2,
            changed: true,
            diff: self.state.diff.clone(),
            ..Default::default()
        })
    }
    async fn confirm_config(
        &self,
        _: Request<ConfirmConfigRequest>,
    ) -> Answer<ConfirmConfigResponse> {
        Err(Status::failed_precondition("no config is being tried"))
    }
    async fn get_config(&self, request: Request<GetConfigRequest>) -> Answer<GetConfigResponse> {
        let redacts = self
            .state
            .redacts_chart_records
            .load(std::sync::atomic::Ordering::SeqCst)
            && !request
                .metadata()
                .contains_key(machined_proto::CHART_RECORDS_KEY);
        let generation = match request.into_inner().generation {
            0 => 2,
            requested => requested,
        };
        let stored = self.state.configs.lock().unwrap().get(&generation).cloned();
        let mut document =
            stored.unwrap_or_else(|| format!("same: line\ngeneration: {generation}\n"));
        if redacts {
            document = machine_config::chart_records::redact_chart_records(&document);
        }
        answer(GetConfigResponse {
            generation,
            document,
        })
    }
    async fn list_generations(
        &self,
        _: Request<ListGenerationsRequest>,
    ) -> Answer<ListGenerationsResponse> {
        let one = |number| Generation {
            number,
            state: "confirmed".into(),
            by: self.state.config_author.lock().unwrap().clone(),
            ..Default::default()
        };
        let newest = 2 + self.state.later_generations.load(Ordering::SeqCst);
        answer(ListGenerationsResponse {
            generations: (1..=newest).map(one).collect(),
        })
    }
    async fn rollback_config(
        &self,
        _: Request<RollbackConfigRequest>,
    ) -> Answer<RollbackConfigResponse> {
        answer(RollbackConfigResponse { generation: 3 })
    }
    async fn bootstrap(&self, _: Request<BootstrapRequest>) -> Answer<BootstrapResponse> {
        answer(BootstrapResponse {
            order: "order-1".into(),
        })
    }
    async fn status(&self, _: Request<StatusRequest>) -> Answer<StatusResponse> {
        let reset = format!("{} reset", self.name);
        if self.state.behavior != FakeBehavior::DrainBlocked
            && self
                .state
                .done
                .lock()
                .unwrap()
                .iter()
                .any(|did| did.starts_with(&reset))
        {
            return Err(Status::unavailable("it is down"));
        }
        let healthy = self.is_healthy();
        answer(StatusResponse {
            hostname: self.name.clone(),
            role: "controlplane".into(),
            generation: 2,
            settled: healthy,
            node_ready: healthy,
            system: Some(self.system()).filter(|system| !system.running.is_empty()),
            ..Default::default()
        })
    }
    async fn inspect(&self, _: Request<InspectRequest>) -> Answer<InspectResponse> {
        // One response serves as both the plan and the observation.
        let bootstrapped = self.name == "begun";
        answer(InspectResponse {
            json: format!(r#"{{"stages":[],"bootstrap_ordered":{bootstrapped}}}"#),
        })
    }
    type EventsStream = Stream<Event>;
    async fn events(&self, _: Request<EventsRequest>) -> Answer<Self::EventsStream> {
        let event = |number, kind: &str| Event {
            number,
            kind: kind.into(),
            ..Default::default()
        };
        let order = |number, object: &str, message: &str| Event {
            object: object.into(),
            message: message.into(),
            ..event(number, "order")
        };
        let mut events = vec![event(1, "config"), event(2, "audit")];
        if self.state.behavior == FakeBehavior::DrainBlocked {
            let why = "cannot evict default/web: the disruption budget web needs 1";
            events.insert(0, order(0, "reboot", "reboot failed: of another day"));
            events.push(order(3, "drain", why));
            events.push(order(4, "reboot", &format!("reboot called off: {why}")));
        }
        stream(events)
    }
    async fn list_services(&self, _: Request<ListServicesRequest>) -> Answer<ListServicesResponse> {
        answer(ListServicesResponse::default())
    }
    async fn etcd_members(&self, _: Request<EtcdMembersRequest>) -> Answer<EtcdMembersResponse> {
        let member = |id, name: &str, silent: &str| EtcdMember {
            id,
            name: name.into(),
            peer_urls: vec![format!("https://{name}:2380")],
            leader: id == 0xa,
            silent: silent.into(),
            ..Default::default()
        };
        let members = vec![member(0xa, "cp1", ""), member(0xb, "cp2", "no answer")];
        answer(EtcdMembersResponse { members })
    }
    async fn etcd_remove_member(
        &self,
        request: Request<EtcdRemoveMemberRequest>,
    ) -> Answer<EtcdRemoveMemberResponse> {
        match request.into_inner().id {
            0xb => answer(EtcdRemoveMemberResponse { name: "cp2".into() }),
            _ => Err(Status::failed_precondition("cp1 answers")),
        }
    }
    async fn etcd_forfeit_leadership(
        &self,
        _: Request<EtcdForfeitLeadershipRequest>,
    ) -> Answer<EtcdForfeitLeadershipResponse> {
        answer(EtcdForfeitLeadershipResponse {
            leader: "cp2".into(),
        })
    }
    type EtcdSnapshotStream = Stream<EtcdSnapshotResponse>;
    async fn etcd_snapshot(
        &self,
        _: Request<EtcdSnapshotRequest>,
    ) -> Answer<Self::EtcdSnapshotStream> {
        use sha2::Digest;
        let data = vec![7; 4096];
        let mut digest = sha2::Sha256::digest(&data).to_vec();
        // Every snapshot after the first is truncated.
        if self
            .state
            .snapshots
            .fetch_add(1, std::sync::atomic::Ordering::SeqCst)
            > 0
        {
            digest.pop();
        }
        let part = |blob| EtcdSnapshotResponse {
            blob,
            remaining_bytes: 0,
        };
        stream(vec![part(data), part(digest)])
    }
    async fn etcd_backups(&self, _: Request<EtcdBackupsRequest>) -> Answer<EtcdBackupsResponse> {
        let whole = snapshot_of(&[9; 4096]);
        let backup = |hour: u32, sent_ms, sha256: String| EtcdBackupInfo {
            name: format!("etcd-20270115T{hour:02}0000Z-cp1"),
            machine: "cp1".into(),
            taken_ms: 1_800_000_000_000,
            proven_ms: 1_800_000_005_000,
            sent_ms,
            revision: 91_827,
            keys: 812,
            bytes: whole.len() as u64,
            sha256,
        };
        use sha2::Digest;
        let digest = sha2::Sha256::digest(&whole);
        let digest = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        answer(EtcdBackupsResponse {
            backups: vec![
                backup(8, 1_800_000_009_000, digest),
                backup(2, 0, "00".into()),
            ],
        })
    }
    type EtcdBackupStream = Stream<EtcdSnapshotResponse>;
    async fn etcd_backup(&self, _: Request<EtcdBackupRequest>) -> Answer<Self::EtcdBackupStream> {
        let blob = snapshot_of(&[9; 4096]);
        stream(vec![EtcdSnapshotResponse {
            blob,
            remaining_bytes: 0,
        }])
    }
    async fn etcd_status(&self, _: Request<EtcdStatusRequest>) -> Answer<EtcdStatusResponse> {
        let member = |name: &str, silent: &str| EtcdMemberStatus {
            member: Some(EtcdMember {
                name: name.into(),
                silent: silent.into(),
                ..Default::default()
            }),
            version: "3.5.16".into(),
            db_bytes: 3 << 19,
            ..Default::default()
        };
        let finding = EtcdFinding {
            cause: "cp2 does not answer".into(),
            next_step: "machinectl etcd remove-member cp2".into(),
        };
        answer(EtcdStatusResponse {
            members: vec![member("cp1", ""), member("cp2", "no answer")],
            findings: vec![finding],
            advice: vec!["two voters outlive none".into()],
            ..Default::default()
        })
    }
    async fn etcd_alarms(&self, request: Request<EtcdAlarmsRequest>) -> Answer<EtcdAlarmsResponse> {
        let request = request.into_inner();
        if request.disarm && !request.force {
            return Err(Status::failed_precondition("machinectl etcd defrag first"));
        }
        let alarm = EtcdAlarm {
            member_id: 0xa,
            member: "cp1".into(),
            alarm: "NOSPACE".into(),
        };
        answer(EtcdAlarmsResponse {
            alarms: vec![alarm],
        })
    }
    type EtcdDefragmentStream = Stream<EtcdDefragmentResponse>;
    async fn etcd_defragment(
        &self,
        request: Request<EtcdDefragmentRequest>,
    ) -> Answer<Self::EtcdDefragmentStream> {
        let response = |member: String| EtcdDefragmentResponse {
            member,
            message: "done".into(),
        };
        stream(
            request
                .into_inner()
                .members
                .into_iter()
                .map(response)
                .collect(),
        )
    }
    async fn etcd_leave(&self, request: Request<EtcdLeaveRequest>) -> Answer<EtcdLeaveResponse> {
        let word = if request.into_inner().discard {
            "discard"
        } else {
            "leave"
        };
        answer(EtcdLeaveResponse {
            order: format!("{word}-7"),
        })
    }
    async fn etcd_join(&self, _: Request<EtcdJoinRequest>) -> Answer<EtcdJoinResponse> {
        answer(EtcdJoinResponse {})
    }
    async fn etcd_recover(
        &self,
        request: Request<tonic::Streaming<EtcdRecoverRequest>>,
    ) -> Answer<EtcdRecoverResponse> {
        use etcd_recover_request::Part;
        use sha2::Digest;
        let mut parts = request.into_inner();
        let Some(Part::Wish(header)) = parts.message().await?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("no wish"));
        };
        let mut sent = Vec::new();
        while let Some(Part::Blob(blob)) = parts.message().await?.and_then(|more| more.part) {
            sent.extend(blob);
        }
        let digest = data_encoding::HEXLOWER.encode(&sha2::Sha256::digest(&sent));
        let intact = header.dry_run || header.sha256.is_empty() || digest == header.sha256;
        let refused = match header.sha256.as_str() {
            "" if !header.force => "cp2 still answers",
            _ => "",
        };
        answer(EtcdRecoverResponse {
            order: format!("recover-{intact}"),
            refused: refused.into(),
            explanation: vec!["cp1 becomes its only member".into()],
        })
    }
    async fn restart_service(
        &self,
        _: Request<RestartServiceRequest>,
    ) -> Answer<RestartServiceResponse> {
        Err(Status::permission_denied("reader may not restart services"))
    }
    type LogsStream = Stream<LogLine>;
    async fn logs(&self, request: Request<LogsRequest>) -> Answer<Self::LogsStream> {
        let LogsRequest { unit, redact, .. } = request.into_inner();
        stream(self.logged(format!("hello from {unit}"), redact))
    }
    type DmesgStream = Stream<LogLine>;
    async fn dmesg(&self, request: Request<DmesgRequest>) -> Answer<Self::DmesgStream> {
        use tokio_stream::StreamExt;
        let DmesgRequest { redact, follow, .. } = request.into_inner();
        let lines = self.logged("the kernel begins".to_owned(), redact);
        if !follow {
            return stream(lines);
        }
        answer(Box::pin(
            tokio_stream::iter(lines)
                .map(Ok)
                .chain(tokio_stream::pending()),
        ))
    }
    async fn sign_certificate(
        &self,
        _: Request<SignCertificateRequest>,
    ) -> Answer<SignCertificateResponse> {
        Err(Status::permission_denied("for machines"))
    }

    async fn kubeconfig(&self, _: Request<KubeconfigRequest>) -> Answer<KubeconfigResponse> {
        let text = "apiVersion: v1\nkind: Config\ncurrent-context: admin@demo\n\
            clusters: [{name: demo, cluster: {server: 'https://10.0.2.15:6443', \
            certificate-authority-data: Y2E=}}]\n\
            contexts: [{name: admin@demo, context: {cluster: demo, user: admin}}]\n\
            users: [{name: admin, user: {client-key-data: aw==}}]\n";
        answer(KubeconfigResponse {
            kubeconfig: text.into(),
        })
    }
    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Answer<CreateTokenResponse> {
        let request = request.into_inner();
        let token = match request.token.as_str() {
            "" => "abcdef.0123456789abcdef".to_owned(),
            "taken0.0123456789abcdef" => {
                return Err(Status::already_exists(
                    "there is another token taken0 already",
                ));
            }
            token => token.to_owned(),
        };
        answer(CreateTokenResponse {
            token,
            expires_ms: 1000 * i64::from(request.lifetime_seconds),
            endpoint: "10.0.2.15:6443".into(),
            ca_hashes: vec![format!("sha256:{}", "0f".repeat(32))],
            usages: request.usages,
            groups: request.groups,
            warnings: vec!["no pod network".to_owned()],
        })
    }
    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Answer<ListTokensResponse> {
        let token = |id: &str, expires_ms| Token {
            id: id.into(),
            expires_ms,
            usages: vec!["signing".into(), "authentication".into()],
            ..Default::default()
        };
        let tokens = vec![token("abcdef", 0), token("fedcba", 1000)];
        answer(ListTokensResponse { tokens })
    }
    async fn delete_token(
        &self,
        request: Request<DeleteTokenRequest>,
    ) -> Answer<DeleteTokenResponse> {
        match request.into_inner().id.as_str() {
            "abcdef" => answer(DeleteTokenResponse {}),
            id => Err(Status::not_found(format!("there is no token {id}"))),
        }
    }
    type PrepareUpgradeStream = Stream<PrepareUpgradeResponse>;
    async fn prepare_upgrade(
        &self,
        request: Request<tonic::Streaming<PrepareUpgradeRequest>>,
    ) -> Answer<Self::PrepareUpgradeStream> {
        use prepare_upgrade_request::Part;
        let mut parts = request.into_inner();
        let Some(Part::Wish(header)) = parts.message().await?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("no wish"));
        };
        let refused = match self.state.behavior {
            FakeBehavior::Refuses => vec!["its disk is full".to_owned(), "it is old".to_owned()],
            _ => Vec::new(),
        };
        if header.dry_run || !refused.is_empty() {
            return stream(vec![PrepareUpgradeResponse {
                refused,
                ..Default::default()
            }]);
        }
        let mut sent = 0;
        while let Some(Part::Blob(blob)) = parts.message().await?.and_then(|more| more.part) {
            sent += blob.len();
        }
        let manifest: serde_json::Value = serde_json::from_slice(&header.manifest).unwrap();
        self.state.system.lock().unwrap().other = manifest["version"].as_str().unwrap().into();
        self.record_action(&format!("has {sent} bytes"));
        stream(vec![PrepareUpgradeResponse {
            step: "prepared".into(),
            percent: 100,
            ..Default::default()
        }])
    }
    async fn get_minors(&self, _: Request<GetMinorsRequest>) -> Answer<GetMinorsResponse> {
        Err(Status::unimplemented("control planes ask for this"))
    }

    async fn raise_minor(&self, _: Request<RaiseMinorRequest>) -> Answer<RaiseMinorResponse> {
        Err(Status::unimplemented("control planes ask for this"))
    }

    async fn upgrade(&self, request: Request<UpgradeRequest>) -> Answer<UpgradeResponse> {
        let UpgradeRequest { version, force, .. } = request.into_inner();
        self.simulate_reboot(force)?;
        if self.state.behavior == FakeBehavior::LosesPower {
            return answer(UpgradeResponse::default());
        }
        let mut system = self.state.system.lock().unwrap();
        assert_eq!(version, system.other);
        system.tried = version.clone();
        if self.state.behavior == FakeBehavior::RollsBack {
            system.state = "went-back".into();
            system.other = std::mem::replace(&mut system.running, version.clone());
            system.message = "kubelet.service does not run".into();
        } else {
            system.state = "kept".into();
            system.other = std::mem::replace(&mut system.running, version.clone());
        }
        drop(system);
        self.record_action(&format!("starts {version}"));
        answer(UpgradeResponse::default())
    }
    async fn reboot(&self, request: Request<RebootRequest>) -> Answer<RebootResponse> {
        self.simulate_reboot(request.into_inner().force)?;
        self.record_action("reboot");
        answer(RebootResponse::default())
    }
    async fn shutdown(&self, request: Request<ShutdownRequest>) -> Answer<ShutdownResponse> {
        self.simulate_reboot(request.into_inner().force)?;
        self.record_action("shutdown");
        answer(ShutdownResponse::default())
    }
    async fn reset(&self, request: Request<ResetRequest>) -> Answer<ResetResponse> {
        let requested = request.into_inner();
        let refused = self.state.behavior == FakeBehavior::Refuses && !requested.force;
        let disks = Some(DiskList {
            ids: vec!["S1".into()],
        });
        if !requested.dry_run && !refused {
            assert_eq!(
                requested.confirmed, disks,
                "the reset request must repeat the dry run's disk list"
            );
            self.record_action(&format!(
                "reset {:?} {:?}",
                requested.scope(),
                requested.disks
            ));
        }
        answer(ResetResponse {
            order: "reset-1".into(),
            disks,
            lost: vec!["all of /dev/sdb (serial S1)".into()],
            refused: ["the last member", "no such disk"]
                .map(Into::into)
                .into_iter()
                .filter(|_| refused)
                .collect(),
            ..Default::default()
        })
    }
    async fn check_rollback(
        &self,
        _: Request<CheckRollbackRequest>,
    ) -> Answer<CheckRollbackResponse> {
        Err(Status::unimplemented("as an older agent answers"))
    }
    async fn preview_drain(&self, _: Request<PreviewDrainRequest>) -> Answer<PreviewDrainResponse> {
        answer(PreviewDrainResponse {
            pods: vec![
                "default/cache".to_owned(),
                "default/web\u{1b}[2J\r".to_owned() + "x",
            ],
            warnings: vec!["pods that lose their emptyDir data: default/cache".to_owned()],
        })
    }
    async fn cancel_order(
        &self,
        request: Request<CancelOrderRequest>,
    ) -> Answer<CancelOrderResponse> {
        self.record_action(&format!("cancel {}", request.into_inner().order));
        answer(CancelOrderResponse::default())
    }
    async fn delete_node(&self, _: Request<DeleteNodeRequest>) -> Answer<DeleteNodeResponse> {
        answer(DeleteNodeResponse {})
    }
    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Answer<ListNodesResponse> {
        answer(ListNodesResponse::default())
    }
}

/// Returns a snapshot in etcd's format: the data followed by its SHA-256 digest.
fn snapshot_of(data: &[u8]) -> Vec<u8> {
    use sha2::Digest;
    [data, &sha2::Sha256::digest(data)].concat()
}
