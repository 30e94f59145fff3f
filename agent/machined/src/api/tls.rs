//! The machine API's TLS 1.3 server configuration, which can be replaced while the server runs.

use std::sync::{Arc, PoisonError, RwLock};

use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, Secret, TlsUsage, TrustBundle,
};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use super::validity::ClockSkewReportingCertVerifier;
use crate::status::StatusBoard;

/// An error in building the machine API's TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM certificate or key could not be parsed.
    #[error("cannot parse the PEM of the {what}: {why}")]
    Pem {
        /// The name of the certificate or key, such as "machine API key".
        what: &'static str,
        /// The parser's error message.
        why: String,
    },
    /// rustls rejected the certificates, the key or the protocol settings.
    #[error("cannot set up TLS for the machine API")]
    Setup(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The temporary server certificate for enrolment by code could not be generated.
    #[error("cannot generate a temporary server certificate for enrolment")]
    Ephemeral(#[source] machine_pki::PkiError),
}

/// The server's certificate and key, and the CA that client certificates must chain to.
pub struct ServerCredentials {
    /// The server certificate in PEM format. A chain is sent unchanged.
    pub certificate_pem: String,
    /// The private key of the server certificate.
    pub key: Secret,
    /// The CAs that may have issued client certificates. If `None`, clients are not asked for a
    /// certificate; only enrolment by code does that.
    pub client_ca_pem: Option<String>,
}

impl ServerCredentials {
    /// Generates a temporary, anonymous server certificate for enrolment by code. The code is bound
    /// to the TLS connection and authenticates both ends, so the certificate does not need to.
    pub fn temporary_for_enrolment(now: std::time::SystemTime) -> Result<Self, TlsError> {
        let name = "machined-enrolment".to_owned();
        let request = LeafCertificateSpec {
            common_name: name.clone(),
            organizations: Vec::new(),
            usage: TlsUsage::Server,
            dns: [name].into(),
            ips: [].into(),
            lifetime: ENROLMENT_CERT_LIFETIME,
        };
        let issued = CertificateAuthority::generate(CaKind::Machine, now)
            .and_then(|ca| ca.issue(&request, now))
            .map_err(TlsError::Ephemeral)?;
        Ok(Self {
            certificate_pem: issued.certificate_pem,
            key: issued.key,
            client_ca_pem: None,
        })
    }

    fn client_cas(&self) -> TrustBundle {
        TrustBundle::from_pem(self.client_ca_pem.as_deref())
    }

    fn server_config(&self, board: &Arc<StatusBoard>) -> Result<ServerConfig, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let chain = parse_certificates("machine API certificate", &self.certificate_pem)?;
        let key = PrivateKeyDer::from_pem_slice(self.key.expose().as_bytes()).map_err(|e| {
            TlsError::Pem {
                what: "machine API key",
                why: e.to_string(),
            }
        })?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_error)?;
        let builder = match &self.client_ca_pem {
            Some(pem) => {
                builder.with_client_cert_verifier(Arc::new(ClockSkewReportingCertVerifier {
                    verifier: client_cert_verifier(pem, provider)?,
                    board: Arc::clone(board),
                }))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_single_cert(chain, key).map_err(setup_error)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Disable session resumption. Every connection then presents its certificate again, so a
        // replaced CA applies to all clients, and exported keying material belongs to exactly one
        // handshake.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// The lifetime of the temporary enrolment certificate. Clients do not check it, and a machine may
/// wait a long time for its config.
const ENROLMENT_CERT_LIFETIME: std::time::Duration =
    std::time::Duration::from_secs(365 * 24 * 3600);

/// The server's replaceable TLS configuration. Each handshake uses the current configuration;
/// an established connection is affected only if its client's CA is no longer trusted.
pub struct ServerTls {
    config: RwLock<Arc<ServerConfig>>,
    client_cas: watch::Sender<TrustBundle>,
    board: Arc<StatusBoard>,
}

impl ServerTls {
    /// Builds the TLS configuration from `credentials`. If a client certificate suggests that this
    /// machine's clock is wrong, a condition is set on `board`.
    pub fn new(credentials: &ServerCredentials, board: Arc<StatusBoard>) -> Result<Self, TlsError> {
        let config = RwLock::new(Arc::new(credentials.server_config(&board)?));
        Ok(Self {
            config,
            client_cas: watch::Sender::new(credentials.client_cas()),
            board,
        })
    }

    /// Replaces the credentials for new connections. On error, the old credentials stay in use.
    pub fn replace_credentials(&self, credentials: &ServerCredentials) -> Result<(), TlsError> {
        let fresh = Arc::new(credentials.server_config(&self.board)?);
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = fresh;
        self.client_cas.send_replace(credentials.client_cas());
        Ok(())
    }

    /// Starts watching for the removal of a client CA. Call this before [`Self::current_config`].
    pub(super) fn watch_client_cas(&self) -> ClientCaWatch {
        let current = self.client_cas.subscribe();
        let at_handshake = current.borrow().clone();
        ClientCaWatch {
            at_handshake,
            current,
        }
    }

    pub(super) fn current_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The client CAs with which one connection was accepted, and those that the server trusts now.
pub(super) struct ClientCaWatch {
    at_handshake: TrustBundle,
    current: watch::Receiver<TrustBundle>,
}

impl ClientCaWatch {
    /// Returns once a CA has been removed, unless a remaining CA issued the client's certificate.
    pub(super) async fn wait_until_retired(mut self, certificate_pem: String) {
        let is_retired = |current: &TrustBundle| {
            *current != self.at_handshake
                && !(self.at_handshake.without(&current.fingerprints()).as_pem()).is_empty()
                && !current.has_issued(&certificate_pem)
        };
        let has_stopped = self.current.wait_for(is_retired).await.is_err();
        if has_stopped {
            std::future::pending::<()>().await;
        }
    }
}

fn client_cert_verifier(
    ca_pem: &str,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates("machine CA", ca_pem)? {
        roots.add(certificate).map_err(setup_error)?;
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(setup_error)
}

fn parse_certificates(
    what: &'static str,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|e| TlsError::Pem {
            what,
            why: e.to_string(),
        })?;
    if parsed.is_empty() {
        Err(TlsError::Pem {
            what,
            why: "the PEM text contains no certificate".to_owned(),
        })
    } else {
        Ok(parsed)
    }
}

fn setup_error(error: impl std::error::Error + Send + Sync + 'static) -> TlsError {
    TlsError::Setup(Box::new(error))
}
