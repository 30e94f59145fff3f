//! Manages the machine API's server certificate, which is renewed at half of its lifetime or when
//! its names or CA change.
//!
//! A machine that has the CA key issues the certificate in memory and never writes it to disk. A
//! worker requests the certificate from a control plane.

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

/// How often to check the certificate against the machine's addresses. A worker also retries a
/// failed signing request at this interval. Reading the addresses takes some ten microseconds.
const LOOK: Duration = Duration::from_secs(30);

/// The shorter retry interval that applies while kubelet needs a client certificate to join the
/// cluster.
const JOINING_RETRY: Duration = Duration::from_secs(5);

/// How long a control plane may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The machine API's server certificate, and the state needed to renew it.
pub struct Identity {
    /// The TLS configuration that the API server uses. It is updated on each renewal.
    pub front: Arc<ServerTls>,
    basis: Basis,
    /// When the current certificate was signed, in Unix milliseconds. `None` while a worker still
    /// presents its long-lived identity.
    signed: Option<i64>,
    /// The file in which a worker stores its long-lived certificate and key.
    kept: PathBuf,
    /// Records failed requests for kubelet's client certificate, so that the reconciler can report
    /// them.
    asked: Arc<CertificateRequests>,
}

#[derive(PartialEq)]
struct Basis {
    request: LeafRequest,
    authority: String,
    /// The certificate and key that a worker received with its secrets.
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
                // This happens if the clock is outside the CA's validity period. Keep running,
                // because NTP may correct the clock, and keep retrying.
                Err(error) => {
                    tracing::error!("cannot issue the machine API's certificate: {error:#}");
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

    /// Renews the server certificate whenever necessary, and on a worker requests kubelet's client
    /// certificate. Never returns.
    pub async fn keep(mut self, ledger: Arc<Ledger>, board: Arc<Board>, wake: Wake) {
        let mut told = String::new();
        loop {
            if let Some(entry) = ledger.current() {
                match self.renew(&entry, &signers(&entry, &ledger)).await {
                    Ok(true) => {
                        tracing::info!("renewed the machine API's certificate");
                        told.clear();
                        // If the addresses changed, other certificates must be reissued too.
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

    // Requests kubelet's client certificate. Returns whether to retry soon: no control plane
    // responds yet, or the request came too early.
    async fn join(&self, entry: &Entry, signers: &[String], wake: &Wake) -> bool {
        let (begun, folder) = (Instant::now(), Path::new(kubelet::PKI));
        let ask = async |at: (&str, u16)| {
            worker::ask_for_kubelet(entry, &self.kept, at, folder).await?;
            tracing::info!("kubelet's client certificate was signed by control plane {}", at.0);
            // A kubelet that is already running uses a certificate for another hostname, or one
            // issued under a wrong clock.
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
        // Use the wall clock, as clients do: after the clock is set back, the certificate may not
        // be valid yet.
        let young = |signed: i64| !clock::outdated(signed, now_ms(), half_life);
        if self.signed.is_some_and(young) && basis == self.basis {
            return Ok(false);
        }
        let credentials = if entry.bundle.config.role().holds_keys() {
            issue(entry, &basis.request)?
        } else {
            if basis != self.basis {
                // Accept clients of the new CA immediately, even if no control plane responds.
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

// Returns the hosts that can sign certificates: the control plane endpoint, then the known control
// planes, because an external load balancer may forward only the Kubernetes port.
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

// Sends the request to each host in turn and returns the first response. If all fail, returns the
// first host's error.
async fn any<T>(
    hosts: &[String],
    ask: impl AsyncFn((&str, u16)) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut first = None;
    for host in hosts {
        // A host that is down must not delay the others. Only the endpoint gets the request's full
        // timeout.
        if first.is_some() && !listens(host).await {
            continue;
        }
        match ask((host, machined_proto::PORT)).await {
            Err(error) if !signer::too_early(&error) => first = first.or(Some(error)),
            answer => return answer,
        }
    }
    Err(first.unwrap_or_else(|| anyhow::anyhow!("no control plane address is known")))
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
    secrets.ok_or_else(|| anyhow::anyhow!("the active config has no secrets"))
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
