//! Manages the machine API's server certificate, which is renewed at half of its lifetime or when
//! its names or CA change.
//!
//! A machine that has the CA key issues the certificate in memory and never writes it to disk. A
//! worker requests the certificate from a control plane.

mod worker;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use machine_config::{ClusterSecrets, Role, RotationScope, WorkerCertAndKey};
use machine_node::extensions::ExtensionPeer;
use machine_node::kube::kubelet::{self, CertRequestFailureTracker};
use machine_node::kube::kubelet_rotation;
use machine_node::ledger::{ConfigEntry, Ledger};
use machine_node::network::interfaces;
use machine_node::pki::{certs, signer};
use machine_node::provision::platform;
use machine_node::time::now_ms;
use machine_node::upgrade::rollout::RolloutClient;
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CaKind, LeafCertificateSpec};
use machine_plan::health::probe::Probe;
use machine_plan::pki::key_rotation::keys_in_use_digest;
use machine_plan::render::machine_api_leaf_spec;
use tokio::net::TcpStream;

use crate::api::{ServerCredentials, ServerTls};
use crate::clock;
use crate::status::StatusBoard;
use crate::wake::WakeSignal;

/// How often to check the certificate against the machine's addresses. A worker also retries a
/// failed signing request at this interval. Reading the addresses takes only tens of microseconds.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The shorter retry interval that applies while kubelet needs a client certificate to join the
/// cluster.
const KUBELET_CERT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a control plane may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The machine API's server certificate, and the state needed to renew it.
pub struct ApiCertificateRenewer {
    /// The TLS configuration that the API server uses. It is updated on each renewal.
    pub server_tls: Arc<ServerTls>,
    inputs: CertificateInputs,
    /// When the current certificate was signed, in Unix milliseconds. `None` while a worker still
    /// presents its long-lived identity.
    signed_ms: Option<i64>,
    /// The file in which a worker stores its long-lived certificate and key.
    identity_file: PathBuf,
    /// Records failed requests for kubelet's client certificate, so that the reconciler can report
    /// them.
    kubelet_requests: Arc<CertRequestFailureTracker>,
}

#[derive(PartialEq)]
struct CertificateInputs {
    request: LeafCertificateSpec,
    /// The digest of the machine CAs that the machine trusts and signs with.
    keys_digest: String,
    /// The certificate and key that a worker received with its secrets.
    enrolled: Option<WorkerCertAndKey>,
}

impl ApiCertificateRenewer {
    /// Loads or issues the first certificate. `file` stores a certificate that a control plane has signed.
    pub fn new(
        entry: &ConfigEntry,
        file: &Path,
        kubelet_requests: Arc<CertRequestFailureTracker>,
        board: Arc<StatusBoard>,
    ) -> anyhow::Result<Self> {
        let inputs = CertificateInputs::from_config(entry)?;
        let identity_file = file.to_owned();
        let (credentials, signed) = if entry.bundle.config.role().holds_ca_keys() {
            match issue(entry, &inputs.request) {
                Ok(issued) => (issued, Some(now_ms())),
                // This happens if the clock is outside the CA's validity period. Keep running,
                // because NTP may correct the clock, and keep retrying.
                Err(error) => {
                    tracing::error!("cannot issue the machine API's certificate: {error:#}");
                    (worker::initial_credentials(entry, &identity_file)?, None)
                }
            }
        } else {
            (worker::initial_credentials(entry, &identity_file)?, None)
        };
        Ok(Self {
            server_tls: Arc::new(ServerTls::new(&credentials, board)?),
            inputs,
            signed_ms: signed,
            identity_file,
            kubelet_requests,
        })
    }

    /// Renews the server certificate whenever necessary, and on a worker requests kubelet's client
    /// certificate. Never returns.
    pub async fn run_renewal_loop(
        mut self,
        ledger: Arc<Ledger>,
        board: Arc<StatusBoard>,
        wake: WakeSignal,
    ) {
        let mut last_error = String::new();
        loop {
            if let Some(entry) = ledger.active_config() {
                match self.renew(&entry, &signing_hosts(&entry, &ledger)).await {
                    Ok(true) => {
                        tracing::info!("renewed the machine API's certificate");
                        last_error.clear();
                        // If the addresses changed, other certificates must be reissued too.
                        wake.wake();
                    }
                    Ok(false) => {}
                    Err(e) => {
                        let why = format!("cannot renew the machine API's certificate: {e:#}");
                        if why != last_error {
                            board.emit_event("condition", "machine API", why.clone());
                            last_error = why;
                        }
                    }
                }
            }
            if self.signed_ms.is_some() {
                board.set_api_keys_digest(&self.inputs.keys_digest);
            }
            let retry_soon = match ledger.active_config() {
                Some(entry) if kubelet_needs_certificate(&entry) => {
                    self.request_kubelet_certificate(&entry, &signing_hosts(&entry, &ledger), &wake)
                        .await
                }
                _ => false,
            };
            let pause = if retry_soon {
                KUBELET_CERT_RETRY_INTERVAL
            } else {
                RENEWAL_CHECK_INTERVAL
            };
            let _ = tokio::time::timeout(pause, ledger.wait_for_key_change()).await;
        }
    }

    // Requests kubelet's client certificate. Returns whether to retry soon: no control plane
    // responds yet, or the request came too early.
    async fn request_kubelet_certificate(
        &self,
        entry: &ConfigEntry,
        signers: &[String],
        wake: &WakeSignal,
    ) -> bool {
        let (started, pki_dir) = (Instant::now(), Path::new(kubelet::KUBELET_PKI_DIR));
        let request_fn = async |address: (&str, u16)| {
            worker::fetch_kubelet_certificate(entry, &self.identity_file, address, pki_dir).await?;
            tracing::info!(
                "kubelet's client certificate was signed by control plane {}",
                address.0
            );
            // A kubelet that is already running uses a certificate for another hostname, or one
            // issued under a wrong clock.
            Ok(kubelet::schedule_restart()?)
        };
        let refused = match try_each_host(signers, request_fn).await {
            Ok(()) => false,
            Err(e) if signer::is_unavailable(&e) => return true,
            Err(e) => {
                self.kubelet_requests
                    .record_failure(started, format!("{e:#}"));
                true
            }
        };
        wake.wake();
        let node = entry.bundle.config.hostname().as_str();
        refused
            && self
                .kubelet_requests
                .probe_client_certificate(pki_dir, node, SystemTime::now())
                == Probe::Absent
    }

    async fn renew(&mut self, entry: &ConfigEntry, signers: &[String]) -> anyhow::Result<bool> {
        let inputs = CertificateInputs::from_config(entry)?;
        let half_life =
            i64::try_from(CertificateLifetime::MACHINE_API.as_millis() / 2).unwrap_or(i64::MAX);
        // Use the wall clock, as clients do: after the clock is set back, the certificate may not
        // be valid yet.
        let is_fresh = |signed: i64| !clock::certificate_needs_renewal(signed, now_ms(), half_life);
        if self.signed_ms.is_some_and(is_fresh) && inputs == self.inputs {
            return Ok(false);
        }
        let credentials = if entry.bundle.config.role().holds_ca_keys() {
            issue(entry, &inputs.request)?
        } else {
            if inputs != self.inputs {
                // Accept clients of the new CA immediately, even if no control plane responds.
                self.server_tls
                    .replace_credentials(&worker::initial_credentials(
                        entry,
                        &self.identity_file,
                    )?)?;
                self.signed_ms = None;
                self.inputs = CertificateInputs::from_config(entry)?;
            }
            try_each_host(signers, async |address| {
                worker::fetch_server_cert_and_renew_identity(entry, &self.identity_file, address)
                    .await
            })
            .await?
        };
        self.server_tls.replace_credentials(&credentials)?;
        (self.inputs, self.signed_ms) = (inputs, Some(now_ms()));
        Ok(true)
    }
}

impl CertificateInputs {
    fn from_config(entry: &ConfigEntry) -> anyhow::Result<Self> {
        let secrets = secrets(entry)?;
        let mut addresses = interfaces::host_addresses();
        addresses.extend(platform::published_facts().public_address);
        Ok(Self {
            request: machine_api_leaf_spec(&entry.bundle.config, &addresses),
            keys_digest: keys_in_use_digest(secrets, RotationScope::MachineApi),
            enrolled: secrets.machine_identity.clone(),
        })
    }
}

// Returns the hosts that can sign certificates: the control plane endpoint, then the known control
// planes, because an external load balancer may forward only the Kubernetes port.
fn signing_hosts(entry: &ConfigEntry, ledger: &Ledger) -> Vec<String> {
    let config = &entry.bundle.config;
    let endpoint = config.control_plane_endpoint().host().to_owned();
    let known = config.control_plane_addresses().iter().copied();
    let known = known.chain(ledger.control_plane_addresses());
    let mut all = vec![endpoint];
    for host in known.map(|ip| ip.to_string()) {
        if !all.contains(&host) {
            all.push(host);
        }
    }
    all
}

/// Returns the hosts at which the other control planes may be reached.
pub fn other_control_plane_hosts(entry: &ConfigEntry, ledger: &Ledger) -> Vec<String> {
    let own = interfaces::host_addresses();
    let mut hosts = signing_hosts(entry, ledger);
    hosts.retain(|host| !host.parse().is_ok_and(|address| own.contains(&address)));
    hosts
}

/// Connects to the extension service of a control plane, with this machine's identity.
pub async fn connect_extension_peer(
    entry: &Arc<ConfigEntry>,
    identity_file: &Path,
    host: &str,
) -> anyhow::Result<ExtensionPeer> {
    anyhow::ensure!(accepts_connections(host).await, "{host} does not respond");
    if entry.bundle.config.role().holds_ca_keys() {
        return RolloutClient::new(entry)?
            .connect_extension_peer(host)
            .await;
    }
    let (connection, _) =
        worker::connect(entry, identity_file, (host, machined_proto::PORT)).await?;
    Ok(ExtensionPeer::new(&connection))
}

// Sends the request to each host in turn and returns the first response. If all fail, returns the
// first host's error.
async fn try_each_host<T>(
    hosts: &[String],
    request_fn: impl AsyncFn((&str, u16)) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut first = None;
    for host in hosts {
        // A host that is down must not delay the others. Only the endpoint gets the request's full
        // timeout.
        if first.is_some() && !accepts_connections(host).await {
            continue;
        }
        match request_fn((host, machined_proto::PORT)).await {
            Err(error) if !signer::is_unavailable(&error) => first = first.or(Some(error)),
            response => return response,
        }
    }
    Err(first.unwrap_or_else(|| {
        anyhow::anyhow!(
            "cannot request a certificate for this worker: no control plane address is known"
        )
    }))
}

async fn accepts_connections(host: &str) -> bool {
    let request = TcpStream::connect((host, machined_proto::PORT));
    matches!(
        tokio::time::timeout(CONNECT_TIMEOUT, request).await,
        Ok(Ok(_))
    )
}

// Whether this is a worker whose kubelet has no certificate, or a certificate from a replaced CA.
fn kubelet_needs_certificate(entry: &ConfigEntry) -> bool {
    let (bundle, folder) = (&entry.bundle, Path::new(kubelet::KUBELET_PKI_DIR));
    let node = bundle.config.hostname().as_str();
    bundle.config.role() == Role::Worker
        && (!kubelet::has_valid_client_certificate(folder, node, SystemTime::now())
            || kubelet_rotation::outdated_certificates(folder, bundle.secrets.as_ref()).client)
}

fn secrets(entry: &ConfigEntry) -> anyhow::Result<&ClusterSecrets> {
    let secrets = entry.bundle.secrets.as_ref();
    secrets.ok_or_else(|| {
        anyhow::anyhow!(
            "the active config has no cluster secrets, which the machine API's certificate requires"
        )
    })
}

fn issue(entry: &ConfigEntry, request: &LeafCertificateSpec) -> anyhow::Result<ServerCredentials> {
    let secrets = secrets(entry)?;
    let ca = certs::load_ca(secrets, CaKind::Machine).map_err(anyhow::Error::msg)?;
    let issued = ca.issue(request, SystemTime::now())?;
    Ok(credentials(secrets, issued.certificate_pem, issued.key))
}

fn credentials(
    secrets: &ClusterSecrets,
    certificate_pem: String,
    key: machine_pki::Secret,
) -> ServerCredentials {
    ServerCredentials {
        certificate_pem,
        key,
        client_ca_pem: Some(secrets.machine_ca.trust_bundle().as_pem().to_owned()),
    }
}

#[cfg(test)]
mod tests;
