//! Access to etcd. This module queries the local member's health and metrics on its plain HTTP
//! port, which needs no certificates. The submodules handle membership, data and backups.

pub mod backup;
pub mod cluster;
pub mod data;
mod empty_log;
mod error;
pub mod leadership_backoff;
pub(crate) mod locked_secrets;
pub mod memory;
pub mod quorum_history;
pub mod writes;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::render::ETCD_CLIENT_PORT;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

pub use error::EtcdError;

/// A streamed etcd snapshot. Each item is a chunk of the file and the number of bytes that remain.
pub type SnapshotStream = BoxStream<'static, Result<(Vec<u8>, u64), EtcdError>>;

/// The loopback addresses on which the local etcd member can be reached, regardless of the node's
/// IP address.
pub const LOOPBACK_ADDRESSES: [std::net::IpAddr; 2] = [
    std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
    std::net::IpAddr::V6(std::net::Ipv6Addr::LOCALHOST),
];

/// The port of etcd's health and metrics endpoints. It listens on loopback only.
const METRICS_PORT: u16 = 2381;

/// How long to wait for a response or a connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of bytes that are read from a health response.
const MAX_HEALTH_BYTES: u64 = 4096;

/// The maximum number of bytes that are read from a metrics response, which is typically about 200
/// KB.
const MAX_METRICS_BYTES: u64 = 4 << 20;

/// Checks the health of the local etcd member. Returns `Absent` if nothing listens on the port or
/// if no member should run here.
pub async fn local_member_health(desired: &DesiredState, node_ip: IpAddr) -> Probe<()> {
    if desired.etcd.start.is_none() {
        return Probe::Absent;
    }
    check_health(health_address(node_ip)).await
}

/// Checks whether any of the dedicated etcd machines accepts a TCP connection. A control plane uses
/// this check before it has bootstrapped; actual requests are left to its API server.
pub async fn probe_any_member_tcp_port(members: &[IpAddr]) -> Probe<()> {
    let mut connections: FuturesUnordered<_> = members
        .iter()
        .map(|ip| TcpStream::connect((*ip, ETCD_CLIENT_PORT)))
        .collect();
    let any = async {
        while let Some(response) = connections.next().await {
            if response.is_ok() {
                return Probe::Seen(());
            }
        }
        Probe::Absent
    };
    let any = tokio::time::timeout(RESPONSE_TIMEOUT, any).await;
    any.unwrap_or(Probe::Absent)
}

/// Returns the address of the local member's health endpoint, in the address family of `node_ip`.
pub fn health_address(node_ip: IpAddr) -> SocketAddr {
    let ip = match node_ip {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    SocketAddr::new(ip, METRICS_PORT)
}

/// Sends one request to etcd's `/health` endpoint at `address`.
pub async fn check_health(address: SocketAddr) -> Probe<()> {
    check_http_health_endpoint(address, "/health").await
}

/// Requests a plain HTTP health endpoint. `Absent` means that nothing listens on the port.
pub(crate) async fn check_http_health_endpoint(address: SocketAddr, path: &str) -> Probe<()> {
    match tokio::time::timeout(
        RESPONSE_TIMEOUT,
        http_get(&[address], path, MAX_HEALTH_BYTES),
    )
    .await
    {
        Ok(Ok(response)) => parse_health_response(&response),
        Ok(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => Probe::Absent,
        Ok(Err(e)) => Probe::Unreadable(e.to_string()),
        Err(_) => Probe::Unreadable(timeout_message()),
    }
}

/// Fetches the local etcd member's metrics in Prometheus text format. Returns an empty string if
/// nothing listens on the port.
pub async fn fetch_metrics() -> Result<String, EtcdError> {
    let addresses = [
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
    ];
    let addresses = addresses.map(|ip| SocketAddr::new(ip, METRICS_PORT));
    let response = match tokio::time::timeout(
        RESPONSE_TIMEOUT,
        http_get(&addresses, "/metrics", MAX_METRICS_BYTES),
    )
    .await
    {
        Ok(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => return Ok(String::new()),
        Ok(response) => response?,
        Err(_) => {
            return Err(EtcdError::Timeout {
                seconds: RESPONSE_TIMEOUT.as_secs(),
            });
        }
    };
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(EtcdError::MetricsRefused { response }),
    }
}

/// Sends a GET request to the first address that accepts a connection. Returns up to `max_bytes` of
/// the response, including its headers.
async fn http_get(addresses: &[SocketAddr], path: &str, max_bytes: u64) -> std::io::Result<String> {
    http_get_over(TcpStream::connect(addresses).await?, path, max_bytes).await
}

/// Like [`http_get`], over an open connection.
async fn http_get_over(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    max_bytes: u64,
) -> std::io::Result<String> {
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    stream.take(max_bytes).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

fn timeout_message() -> String {
    format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())
}

fn parse_health_response(response: &str) -> Probe<()> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    let first = head.lines().next().unwrap_or_default();
    if first.split(' ').nth(1) == Some("200") {
        return Probe::Seen(());
    }
    let summary = [first, body.trim()].join(" ");
    Probe::Unreadable(crate::host::journal::to_truncated_single_line(
        &summary, 300,
    ))
}

#[cfg(test)]
mod tests {
    mod unit;

    use super::*;

    #[test]
    fn only_http_200_counts_as_healthy() {
        let seen = parse_health_response("HTTP/1.0 200 OK\r\nA: b\r\n\r\n{\"health\":\"true\"}");
        assert_eq!(seen, Probe::Seen(()));
        let unhealthy =
            parse_health_response("HTTP/1.0 503 Service Unavailable\r\n\r\n{\"health\":\"false\"}");
        let Probe::Unreadable(why) = unhealthy else {
            panic!("{unhealthy:?}")
        };
        assert!(why.contains("503") && why.contains("false"), "{why}");
        assert!(matches!(parse_health_response(""), Probe::Unreadable(_)));
    }

    #[tokio::test]
    async fn member_is_absent_unless_its_client_port_is_open() {
        assert_eq!(probe_any_member_tcp_port(&[]).await, Probe::Absent);
        // Nothing else listens on etcd's client port at this loopback address.
        let free = "127.99.98.97".parse().unwrap();
        assert_eq!(probe_any_member_tcp_port(&[free]).await, Probe::Absent);
        let at = (free, ETCD_CLIENT_PORT);
        let _listener = std::net::TcpListener::bind(at).unwrap();
        assert_eq!(probe_any_member_tcp_port(&[free]).await, Probe::Seen(()));
    }

    #[tokio::test]
    async fn health_probe_reports_absent_when_connection_is_refused() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        assert_eq!(check_health(address).await, Probe::Absent);
    }
}
