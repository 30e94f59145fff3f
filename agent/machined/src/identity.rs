//! The machine API's own certificate: renewed at half life or when what it should
//! say changes. A machine that holds the authority's key makes it in memory and never writes it; a
//! worker asks a control plane machine.

mod worker;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use machine_config::{ClusterSecrets, MachineIdentity, Role};
use machine_node::kube::kubelet::{self, CertificateRequests};
use machine_node::ledger::{Entry, Ledger};
use machine_node::network::interfaces;
use machine_node::pki::{certs, signer};
use machine_node::time::now_ms;
use machine_pki::leaf::Lifetime;
use machine_pki::{AuthorityKind, LeafRequest};
use machine_plan::observed::Probe;
use machine_plan::render::machine_api_leaf;
use tokio::net::TcpStream;

use crate::api::{Credentials, ServerTls};
use crate::clock;
use crate::status::Board;
use crate::wake::Wake;

/// How often addresses are compared, and a worker that has no certificate of a
/// control plane's asks again. Reading addresses costs some ten microseconds.
const LOOK: Duration = Duration::from_secs(30);

/// Likewise, while kubelet cannot join without it.
const JOINING_RETRY: Duration = Duration::from_secs(5);

/// How long a control plane may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// What the API shows, and what it was made from.
pub struct Identity {
    /// For the server.
    pub front: Arc<ServerTls>,
    basis: Basis,
    /// When the certificate shown was signed, in unix milliseconds; never yet for a worker that shows
    /// what it was enrolled with.
    signed: Option<i64>,
    /// Where a worker keeps what it proves itself by.
    kept: PathBuf,
    /// What its kubelet waits for.
    asked: Arc<CertificateRequests>,
}

#[derive(PartialEq)]
struct Basis {
    request: LeafRequest,
    authority: String,
    /// What a worker was enrolled with.
    enrolled: Option<MachineIdentity>,
}

impl Identity {
    /// Loads or issues the first certificate. `file` stores a certificate that a control plane has signed.
    pub fn new(
        entry: &Entry,
        file: &Path,
        asked: Arc<CertificateRequests>,
        board: Arc<Board>,
    ) -> anyhow::Result<Self> {
        let basis = Basis::of(entry)?;
        let kept = file.to_owned();
        let (credentials, signed) = if entry.bundle.config.role().holds_keys() {
            match issue(entry, &basis.request) {
                Ok(issued) => (issued, Some(now_ms())),
                // Outside the authority's life: the machine goes on, for its time servers may mend that, and is
                // asked for one again and again.
                Err(error) => {
                    tracing::error!("cannot make the machine API's certificate: {error:#}");
                    (worker::first(entry, &kept)?, None)
                }
            }
        } else {
            (worker::first(entry, &kept)?, None)
        };
        Ok(Self {
            front: Arc::new(ServerTls::new(&credentials, board)?),
            basis,
            signed,
            kept,
            asked,
        })
    }

    /// Keeps it right for as long as the task lives.
    pub async fn keep(mut self, ledger: Arc<Ledger>, board: Arc<Board>, wake: Wake) {
        let mut told = String::new();
        loop {
            if let Some(entry) = ledger.current() {
                match self.renew(&entry, &signers(&entry, &ledger)).await {
                    Ok(true) => {
                        tracing::info!("the machine API has a new certificate");
                        told.clear();
                        // New addresses concern other certificates too.
                        wake.wake();
                    }
                    Ok(false) => {}
                    Err(e) => {
                        let why = format!("cannot renew the machine API's certificate: {e:#}");
                        if why != told {
                            board.emit("condition", "machine API", why.clone());
                            told = why;
                        }
                    }
                }
            }
            let early = match ledger.current() {
                Some(entry) if waits(&entry) => {
                    self.join(&entry, &signers(&entry, &ledger), &wake).await
                }
                _ => false,
            };
            tokio::time::sleep(if early { JOINING_RETRY } else { LOOK }).await;
        }
    }

    // Returns whether to ask again soon: nobody answers yet, or it is too early.
    async fn join(&self, entry: &Entry, signers: &[String], wake: &Wake) -> bool {
        let (begun, folder) = (Instant::now(), Path::new(kubelet::PKI));
        let ask = async |at: (&str, u16)| {
            worker::ask_for_kubelet(entry, &self.kept, at, folder).await?;
            tracing::info!("kubelet has a certificate signed by {}", at.0);
            // One that runs has another machine's name, or one of a clock that was wrong.
            Ok(kubelet::starts_again()?)
        };
        let refused = match any(signers, ask).await {
            Ok(()) => false,
            Err(e) if signer::too_early(&e) => return true,
            Err(e) => {
                self.asked.refused(begun, format!("{e:#}"));
                true
            }
        };
        wake.wake();
        let node = entry.bundle.config.hostname().as_str();
        refused && self.asked.look(folder, node, SystemTime::now()) == Probe::Absent
    }

    async fn renew(&mut self, entry: &Entry, signers: &[String]) -> anyhow::Result<bool> {
        let basis = Basis::of(entry)?;
        let half_life = i64::try_from(Lifetime::MACHINE_API.as_millis() / 2).unwrap_or(i64::MAX);
        // By the clock that its readers have: set back, it would begin in their future.
        let young = |signed: i64| !clock::outdated(signed, now_ms(), half_life);
        if self.signed.is_some_and(young) && basis == self.basis {
            return Ok(false);
        }
        let credentials = if entry.bundle.config.role().holds_keys() {
            issue(entry, &basis.request)?
        } else {
            if basis != self.basis {
                // Another authority's clients are let in at once, whether or not
                // a control plane machine answers.
                self.front.replace(&worker::first(entry, &self.kept)?)?;
                self.signed = None;
                self.basis = Basis::of(entry)?;
            }
            any(signers, async |at| worker::ask(entry, &self.kept, at).await).await?
        };
        self.front.replace(&credentials)?;
        (self.basis, self.signed) = (basis, Some(now_ms()));
        Ok(true)
    }
}

impl Basis {
    fn of(entry: &Entry) -> anyhow::Result<Self> {
        let secrets = secrets(entry)?;
        Ok(Self {
            request: machine_api_leaf(&entry.bundle.config, &interfaces::addresses()),
            authority: secrets.machine_ca.certificate.clone(),
            enrolled: secrets.machine_identity.clone(),
        })
    }
}

// Who may sign: whoever the endpoint leads to, and since a load balancer of somebody else's may forward Kubernetes'
// port alone, the control planes that are known.
fn signers(entry: &Entry, ledger: &Ledger) -> Vec<String> {
    let config = &entry.bundle.config;
    let endpoint = config.control_plane_endpoint().host().to_owned();
    let known = config.control_planes().iter().copied();
    let known = known.chain(ledger.control_planes());
    let mut all = vec![endpoint];
    for host in known.map(|ip| ip.to_string()) {
        if !all.contains(&host) {
            all.push(host);
        }
    }
    all
}

// The first answer; without any, why the first of them gave none.
async fn any<T>(
    hosts: &[String],
    ask: impl AsyncFn((&str, u16)) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut first = None;
    for host in hosts {
        // Whoever is off must not hold up the others: the endpoint alone is given all its time.
        if first.is_some() && !listens(host).await {
            continue;
        }
        match ask((host, machined_proto::PORT)).await {
            Err(error) if !signer::too_early(&error) => first = first.or(Some(error)),
            answer => return answer,
        }
    }
    Err(first.unwrap_or_else(|| anyhow::anyhow!("no control plane is known")))
}

async fn listens(host: &str) -> bool {
    let asked = TcpStream::connect((host, machined_proto::PORT));
    matches!(
        tokio::time::timeout(CONNECT_TIMEOUT, asked).await,
        Ok(Ok(_))
    )
}

// Whether this is a worker whose kubelet has no certificate.
fn waits(entry: &Entry) -> bool {
    entry.bundle.config.role() == Role::Worker
        && !kubelet::has_certificate(
            Path::new(kubelet::PKI),
            entry.bundle.config.hostname().as_str(),
            SystemTime::now(),
        )
}

fn secrets(entry: &Entry) -> anyhow::Result<&ClusterSecrets> {
    let secrets = entry.bundle.secrets.as_ref();
    secrets.ok_or_else(|| anyhow::anyhow!("the document in force has no secrets"))
}

fn issue(entry: &Entry, request: &LeafRequest) -> anyhow::Result<Credentials> {
    let secrets = secrets(entry)?;
    let authority =
        certs::authority(secrets, AuthorityKind::Machine).map_err(anyhow::Error::msg)?;
    let issued = authority.issue(request, SystemTime::now())?;
    Ok(credentials(secrets, issued.certificate_pem, issued.key))
}

fn credentials(
    secrets: &ClusterSecrets,
    certificate_pem: String,
    key: machine_pki::Secret,
) -> Credentials {
    Credentials {
        certificate_pem,
        key,
        client_authority_pem: Some(secrets.machine_ca.certificate.clone()),
    }
}

#[cfg(test)]
mod tests;
