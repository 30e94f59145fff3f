//! Resolves names, opens TCP connections and exchanges UDP packets, each with a timeout.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use machined_proto::v1::HostCheck;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::Subject;

/// Allows systemd-resolved to switch from a dead DNS server to the next one, which takes 5 s.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(7);

/// Longer than the 3 s after which the kernel reports a neighbor as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// How often a UDP request is sent, so that one lost packet does not fail a check.
const UDP_ATTEMPTS: u32 = 2;

/// The maximum number of a name's addresses that are tried.
const MAX_ADDRESSES: usize = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("cannot resolve the name: {0}")]
    Unresolved(String),
    #[error("this machine has no route to the address")]
    NoRoute,
    #[error("the host is unreachable")]
    Unreachable,
    #[error("the host is up, but nothing listens on the port")]
    Refused,
    #[error("no response within {} s", RESPONSE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("{0}")]
    Other(io::Error),
}

impl From<io::Error> for ProbeError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::NetworkUnreachable => Self::NoRoute,
            ErrorKind::HostUnreachable => Self::Unreachable,
            ErrorKind::ConnectionRefused => Self::Refused,
            _ => Self::Other(error),
        }
    }
}

impl ProbeError {
    /// Returns the failed check. `next_step` is used unless the cause is on this machine.
    pub(super) fn fail(&self, subject: Subject, next_step: &str) -> HostCheck {
        let next_step = match self {
            Self::Unresolved(_) => {
                "check the name's spelling, and the DNS servers in machine.network.nameservers or from DHCP"
            }
            Self::NoRoute => {
                "add a default route in machine.network.interfaces or through DHCP; machinectl host network shows the routes"
            }
            _ => next_step,
        };
        subject.failed(self.to_string(), next_step)
    }
}

/// Runs `probe` on all addresses of a host concurrently, and returns the first success.
pub(super) async fn probe_any_address<T, F>(
    host: &str,
    port: u16,
    probe: fn(SocketAddr) -> F,
) -> Result<T, ProbeError>
where
    F: Future<Output = Result<T, ProbeError>>,
{
    let addresses: Vec<_> = match timeout(
        RESOLVE_TIMEOUT,
        tokio::net::lookup_host((host.to_owned(), port)),
    )
    .await
    {
        Ok(Ok(addresses)) => addresses.take(MAX_ADDRESSES).collect(),
        Ok(Err(error)) => return Err(ProbeError::Unresolved(error.to_string())),
        Err(_) => return Err(ProbeError::Unresolved("no DNS server responded".to_owned())),
    };
    if addresses.is_empty() {
        return Err(ProbeError::Unresolved("the name has no address".to_owned()));
    }
    let probes: Vec<_> = addresses
        .into_iter()
        .map(|address| Box::pin(probe(address)))
        .collect();
    Ok(select_ok(probes).await?.0)
}

pub(super) async fn connect(address: SocketAddr) -> Result<TcpStream, ProbeError> {
    let connected = timeout(RESPONSE_TIMEOUT, TcpStream::connect(address)).await;
    Ok(connected.map_err(|_| ProbeError::TimedOut)??)
}

/// Sends a UDP request, and returns the first response that `parse` accepts.
pub(super) async fn exchange<T>(
    server: SocketAddr,
    request: &[u8],
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<T, ProbeError> {
    let socket = UdpSocket::bind(if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .await?;
    socket.connect(server).await?;
    let mut buffer = vec![0; 512];
    for _ in 0..UDP_ATTEMPTS {
        socket.send(request).await?;
        if let Ok(length) = timeout(RESPONSE_TIMEOUT / UDP_ATTEMPTS, socket.recv(&mut buffer)).await
            && let Some(response) = parse(&buffer[..length?])
        {
            return Ok(response);
        }
    }
    Err(ProbeError::TimedOut)
}
