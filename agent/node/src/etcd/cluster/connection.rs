//! Connects to a single etcd member over mutual TLS, with a timeout on the connection and on every
//! request.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_client::Client;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use machine_pki::Secret;
use machine_plan::render::ETCD_CLIENT_PORT;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Endpoint;

use super::EtcdClient;
use crate::etcd::EtcdError;
use crate::kube::{ClientIdentity, client_tls_config};

/// The timeout for connecting to a member, and for each request.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

impl EtcdClient {
    /// Opens a new connection to the member at `ip`. Error messages start with the address.
    pub(super) async fn connect(&self, ip: IpAddr) -> Result<Box<Client>, EtcdError> {
        let connected = async {
            let stream = self.connect_tls(ip, b"h2").await?;
            client_from_stream(stream).await
        };
        let result = tokio::time::timeout(MEMBER_TIMEOUT, Box::pin(connected)).await;
        let result = result.unwrap_or_else(|_| {
            Err(EtcdError::Timeout {
                seconds: MEMBER_TIMEOUT.as_secs(),
            })
        });
        result.map_err(|e| EtcdError::at_member(ip, e))
    }

    /// Connects to the first endpoint of an external etcd that accepts a connection.
    pub(super) async fn connect_external(
        &self,
        endpoints: &[machine_config::Endpoint],
    ) -> Result<Box<Client>, EtcdError> {
        let connector = TlsConnector::from(self.tls_config(b"h2")?);
        let mut failures = Vec::new();
        for endpoint in endpoints {
            let connected = async {
                let name = ServerName::try_from(endpoint.host().to_owned())
                    .map_err(std::io::Error::other)?;
                let tcp = TcpStream::connect((endpoint.host(), endpoint.port())).await?;
                tcp.set_nodelay(true)?;
                let stream = connector.connect(name, tcp).await?;
                client_from_stream(stream).await
            };
            match tokio::time::timeout(MEMBER_TIMEOUT, Box::pin(connected)).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(error)) => failures.push(format!("{endpoint}: {error}")),
                Err(_) => failures.push(format!("{endpoint}: the connection timed out")),
            }
        }
        Err(EtcdError::NoMemberResponds {
            why: failures.join("; "),
        })
    }

    /// Connects to a member's client port with the ALPN protocol `protocol`, without a timeout.
    pub(super) async fn connect_tls(
        &self,
        ip: IpAddr,
        protocol: &[u8],
    ) -> Result<TlsStream<TcpStream>, EtcdError> {
        let connector = TlsConnector::from(self.tls_config(protocol)?);
        let tcp = TcpStream::connect(SocketAddr::new(ip, ETCD_CLIENT_PORT)).await?;
        tcp.set_nodelay(true)?;
        Ok(connector.connect(ServerName::from(ip), tcp).await?)
    }

    /// Whether a voter at one of these addresses completes a linearizable read, which requires
    /// quorum.
    pub async fn has_quorum(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        !addresses.is_empty() && self.connect_to_voter(addresses).await.is_ok()
    }

    /// Returns the name or address of the first member of this etcd cluster that accepts a
    /// connection, with or without quorum. The TLS handshake is enough, because only a member has a
    /// valid certificate.
    pub async fn find_running_member(&self, addresses: &BTreeSet<IpAddr>) -> Option<String> {
        let reached = addresses.iter().map(|ip| async move {
            let mut client = self.connect(*ip).await.ok()?;
            let list = with_timeout(client.member_list()).await.ok();
            let own = list.and_then(|list| {
                let id = list.header()?.member_id();
                let own = list.members().iter().find(|member| member.id() == id)?;
                Some(own.name().to_owned())
            });
            Some(
                own.filter(|name| !name.is_empty())
                    .unwrap_or_else(|| ip.to_string()),
            )
        });
        let mut reached: FuturesUnordered<_> = reached.collect();
        while let Some(found) = reached.next().await {
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Whether the CA certificate and this client's certificate and key exist on disk.
    pub fn has_certificates(&self) -> bool {
        let exists = |name: &str| self.pki.join(name).exists();
        let own = ["crt", "key"].map(|extension| format!("{}.{extension}", self.cert_name));
        exists("ca.crt") && own.iter().all(|name| exists(name))
    }

    fn tls_config(&self, protocol: &[u8]) -> Result<Arc<rustls::ClientConfig>, EtcdError> {
        let read = |name: &str| {
            let path = self.pki.join(name);
            std::fs::read_to_string(&path)
                .map_err(|error| EtcdError::ReadCredentials { path, error })
        };
        let identity = ClientIdentity {
            certificate: read(&format!("{}.crt", self.cert_name))?,
            key: Secret::new(read(&format!("{}.key", self.cert_name))?),
        };
        let mut config = client_tls_config(&read("ca.crt")?, Some(&identity))?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }
}

async fn client_from_stream(stream: TlsStream<TcpStream>) -> Result<Box<Client>, EtcdError> {
    let once = Mutex::new(Some(TokioIo::new(stream)));
    let connector = tower::service_fn(move |_: http::Uri| {
        let stream = once.lock().ok().and_then(|mut once| once.take());
        async move { stream.ok_or_else(|| std::io::Error::other("closed")) }
    });
    let channel = Endpoint::from_static("http://etcd")
        .connect_with_connector(connector)
        .await
        .map_err(EtcdError::Transport)?;
    let channel = etcd_client::Channel::Tonic(channel);
    let client = Client::from_channel(channel, None).await;
    client.map(Box::new).map_err(EtcdError::from)
}

/// Runs an etcd request with [`MEMBER_TIMEOUT`].
pub(super) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, etcd_client::Error>>,
) -> Result<T, etcd_client::Error> {
    let result = tokio::time::timeout(MEMBER_TIMEOUT, Box::pin(call)).await;
    result.unwrap_or_else(|_| {
        let why = format!("no response within {} s", MEMBER_TIMEOUT.as_secs());
        Err(etcd_client::Error::Internal(why))
    })
}

/// Whether a promotion failed because the member is already a voter. This matches the end of the
/// message, because the error for a learner that has not caught up starts with the same words.
pub(super) fn is_already_voter_error(why: &str) -> bool {
    why.ends_with("can only promote a learner member")
}
