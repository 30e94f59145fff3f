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
use tonic::transport::Endpoint;

use super::EtcdClient;
use crate::kube::{ClientIdentity, tls};

/// The timeout for connecting to a member, and for each request.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// Part of etcd's error when its database has reached its quota.
const FULL: &str = "database space exceeded";
const ROOM: &str = "run machinectl etcd defrag, then machinectl etcd alarms disarm";

/// The error message of a failed etcd connection or request.
pub(super) type Failed = String;

impl EtcdClient {
    /// Opens a new connection to the member at `ip`. Error messages start with the address.
    pub(super) async fn connect(&self, ip: IpAddr) -> Result<Box<Client>, Failed> {
        let connected = async {
            let tls = self.tls()?;
            let stream = async {
                let tcp = TcpStream::connect(SocketAddr::new(ip, ETCD_CLIENT_PORT)).await?;
                tcp.set_nodelay(true)?;
                TlsConnector::from(tls)
                    .connect(ServerName::from(ip), tcp)
                    .await
            };
            let stream = stream.await.map_err(|e| e.to_string())?;
            let once = Mutex::new(Some(TokioIo::new(stream)));
            let connector = tower::service_fn(move |_: http::Uri| {
                let stream = once.lock().ok().and_then(|mut once| once.take());
                async move { stream.ok_or_else(|| std::io::Error::other("closed")) }
            });
            let channel = Endpoint::from_static("http://etcd")
                .connect_with_connector(connector)
                .await
                .map_err(|e| crate::error::chain(&e))?;
            let channel = etcd_client::Channel::Tonic(channel);
            let client = Client::from_channel(channel, None).await;
            client.map(Box::new).map_err(said)
        };
        let within = tokio::time::timeout(MEMBER_TIMEOUT, Box::pin(connected)).await;
        let within = within
            .unwrap_or_else(|_| Err(format!("no response within {} s", MEMBER_TIMEOUT.as_secs())));
        within.map_err(|why| format!("{ip}: {why}"))
    }

    /// Whether a voter at one of these addresses completes a linearizable read, which requires
    /// quorum.
    pub async fn answers(&self, at: &BTreeSet<IpAddr>) -> bool {
        !at.is_empty() && self.voter(at).await.is_ok()
    }

    /// Returns the name or address of the first member of this etcd cluster that accepts a
    /// connection, with or without quorum. The TLS handshake is enough, because only a member has a
    /// valid certificate.
    pub async fn begun(&self, at: &BTreeSet<IpAddr>) -> Option<String> {
        let reached = at.iter().map(|ip| async move {
            let mut client = self.connect(*ip).await.ok()?;
            let list = limited(client.member_list()).await.ok();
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
    pub fn may_ask(&self) -> bool {
        let there = |name: &str| self.pki.join(name).exists();
        let own = ["crt", "key"].map(|ending| format!("{}.{ending}", self.name));
        there("ca.crt") && own.iter().all(|name| there(name))
    }

    fn tls(&self) -> Result<Arc<rustls::ClientConfig>, Failed> {
        let read = |name: &str| {
            let path = self.pki.join(name);
            std::fs::read_to_string(&path).map_err(|e| format!("cannot read {}: {e}", path.display()))
        };
        let identity = ClientIdentity {
            certificate: read(&format!("{}.crt", self.name))?,
            key: Secret::new(read(&format!("{}.key", self.name))?),
        };
        let mut config = tls(&read("ca.crt")?, Some(&identity))?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

/// Runs an etcd request with [`MEMBER_TIMEOUT`].
pub(super) async fn limited<T>(
    call: impl Future<Output = Result<T, etcd_client::Error>>,
) -> Result<T, etcd_client::Error> {
    let within = tokio::time::timeout(MEMBER_TIMEOUT, Box::pin(call)).await;
    within.unwrap_or_else(|_| {
        let why = format!("no response within {} s", MEMBER_TIMEOUT.as_secs());
        Err(etcd_client::Error::Internal(why))
    })
}

/// Converts an etcd client error to a message, and adds a hint if the database is full.
pub(super) fn said(error: etcd_client::Error) -> Failed {
    match error {
        etcd_client::Error::GRpcStatus(status) if status.message().contains(FULL) => {
            format!("{}: {ROOM}", status.message())
        }
        etcd_client::Error::GRpcStatus(status) => status.message().to_owned(),
        etcd_client::Error::Internal(why) => why,
        other => other.to_string(),
    }
}

/// Converts an etcd client error to a message that starts with the member's address.
pub(super) fn at_member(ip: IpAddr, error: etcd_client::Error) -> Failed {
    format!("{ip}: {}", said(error))
}

/// Whether a promotion failed because the member is already a voter. This matches the end of the
/// message, because the error for a learner that has not caught up starts with the same words.
pub(super) fn has_vote(why: &str) -> bool {
    why.ends_with("can only promote a learner member")
}
