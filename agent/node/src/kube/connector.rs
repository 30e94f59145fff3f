//! Opens TLS connections to one API server, given its address, its CA and an optional client
//! certificate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use machine_pki::Secret;
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_rustls::TlsConnector;

use super::error::KubeError;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle time before the first TCP keepalive probe. With the two settings below, a dead peer is
/// detected after about a minute.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
/// The interval between TCP keepalive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// The number of unanswered TCP keepalive probes after which the connection is closed.
const KEEPALIVE_COUNT: u32 = 3;

/// The handle that sends requests on one HTTP connection.
pub type RequestSender = SendRequest<Full<Bytes>>;

/// The address and the TLS settings with which to connect to one API server.
pub struct ApiServerConnector {
    host: String,
    port: u16,
    name: ServerName<'static>,
    tls: TlsConnector,
    closed: Arc<Notify>,
}

/// A TLS client certificate and its private key.
pub struct ClientIdentity {
    /// The certificate chain, in PEM format.
    pub certificate: String,
    /// The private key, in PEM format.
    pub key: Secret,
}

impl ApiServerConnector {
    /// Creates a connector that verifies the server against `ca_pem`, and presents `identity` if it
    /// is given.
    pub fn new(
        host: &str,
        port: u16,
        ca_pem: &str,
        identity: Option<&ClientIdentity>,
    ) -> Result<Self, TlsConfigError> {
        let name =
            ServerName::try_from(host.to_owned()).map_err(|_| TlsConfigError::InvalidHost {
                host: host.to_owned(),
            })?;
        let config = client_tls_config(ca_pem, identity)?;
        Ok(Self {
            host: host.to_owned(),
            port,
            name,
            tls: TlsConnector::from(Arc::new(config)),
            closed: Arc::default(),
        })
    }

    /// Returns `host:port` for the HTTP `Host` header, with an IPv6 address in brackets.
    pub fn host_header(&self) -> String {
        match self.name {
            ServerName::IpAddress(rustls_pki_types::IpAddr::V6(_)) => {
                format!("[{}]:{}", self.host, self.port)
            }
            _ => format!("{}:{}", self.host, self.port),
        }
    }

    /// Opens a new connection, which closes when the returned sender is dropped.
    pub async fn open_connection(&self) -> Result<RequestSender, KubeError> {
        let stream = async {
            let tcp = TcpStream::connect((self.host.as_str(), self.port)).await?;
            tcp.set_nodelay(true)?;
            keep_alive(&tcp)?;
            self.tls.connect(self.name.clone(), tcp).await
        };
        let stream = match tokio::time::timeout(CONNECT_TIMEOUT, stream).await {
            Ok(stream) => stream.map_err(connect_error)?,
            Err(_) => {
                let why = format!(
                    "the connection to the API server timed out after {} s",
                    CONNECT_TIMEOUT.as_secs()
                );
                return Err(KubeError::Connect(io::Error::new(
                    io::ErrorKind::TimedOut,
                    why,
                )));
            }
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let closed = Arc::clone(&self.closed);
        tokio::spawn(async move {
            // The sender receives any connection error.
            let _ = connection.await;
            closed.notify_waiters();
        });
        Ok(sender)
    }

    /// Waits until the next of this connector's connections closes.
    pub async fn connection_closed(&self) {
        self.closed.notified().await;
    }
}

/// The node's load balancer sends the TLS alert `unrecognized_name` while it has no backend.
fn connect_error(error: io::Error) -> KubeError {
    let no_backend = rustls::Error::AlertReceived(rustls::AlertDescription::UnrecognisedName);
    if error.get_ref().and_then(|inner| inner.downcast_ref()) == Some(&no_backend) {
        let reason = "the load balancer reaches no API server";
        return KubeError::Connect(io::Error::other(reason));
    }
    KubeError::Connect(error)
}

/// Builds a TLS 1.3 client config that trusts only the CA certificates in `ca_pem`.
pub fn client_tls_config(
    ca_pem: &str,
    identity: Option<&ClientIdentity>,
) -> Result<ClientConfig, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        let root = root.map_err(|error| TlsConfigError::MalformedCa { error })?;
        let added = roots.add(root);
        added.map_err(|error| TlsConfigError::InvalidCa { error })?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots);
    let Some(identity) = identity else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = CertificateDer::pem_slice_iter(identity.certificate.as_bytes());
    let chain: Vec<_> = chain
        .collect::<Result<_, _>>()
        .map_err(|error| TlsConfigError::MalformedCertificate { error })?;
    let key = PrivateKeyDer::from_pem_slice(identity.key.expose().as_bytes())
        .map_err(|error| TlsConfigError::MalformedKey { error })?;
    builder
        .with_client_auth_cert(chain, key)
        .map_err(|error| TlsConfigError::UnusableKeyPair { error })
}

// A server that loses power does not close its connections, so without keepalives a watch would
// keep waiting.
fn keep_alive(tcp: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_AFTER)?;
    sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_EVERY)?;
    sockopt::set_tcp_keepcnt(tcp, KEEPALIVE_COUNT)?;
    Ok(())
}

/// Splits `https://host:port` into the host, without brackets, and the port. The port defaults to
/// 443.
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: http::Uri = url.parse().ok()?;
    if url.scheme_str() != Some("https") || !matches!(url.path(), "" | "/") {
        return None;
    }
    let host = url.host()?.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), url.port_u16().unwrap_or(443)))
}

/// A TLS client cannot be set up from the given host name, certificates and key.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    #[error("the API server host {host} is not a valid DNS name or IP address")]
    InvalidHost { host: String },
    #[error("cannot parse the CA certificate: {error}")]
    MalformedCa { error: pem::Error },
    #[error("invalid CA certificate: {error}")]
    InvalidCa { error: rustls::Error },
    #[error(transparent)]
    ProtocolVersion(#[from] rustls::Error),
    #[error("cannot parse the client certificate: {error}")]
    MalformedCertificate { error: pem::Error },
    #[error("cannot parse the TLS client certificate's private key: {error}")]
    MalformedKey { error: pem::Error },
    #[error("cannot use the client certificate with its key: {error}")]
    UnusableKeyPair { error: rustls::Error },
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn load_balancer_without_a_backend_is_named_in_the_error() {
        const UNRECOGNIZED_NAME_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connector = ApiServerConnector::new("127.0.0.1", port, "", None).unwrap();
        let server = async {
            let (mut client, _) = listener.accept().await.unwrap();
            client.read_u8().await.unwrap();
            client.write_all(&UNRECOGNIZED_NAME_ALERT).await.unwrap();
            client
        };
        let (result, _client) = tokio::join!(connector.open_connection(), server);
        let error = result.unwrap_err().to_string();
        assert!(
            error.contains("the load balancer reaches no API server"),
            "{error}"
        );
    }
}
