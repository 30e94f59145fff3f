//! The machine API's HTTP/2 server: connection limits and graceful shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use super::authz::AuthzLayer;
use super::deadline::DeadlineLayer;
use super::listen;
use super::tls::ServerTls;

/// The interval between HTTP/2 keepalive pings, and the timeout for the reply.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(20));

/// The maximum number of concurrent calls on one connection.
const MAX_CONCURRENT_STREAMS: u32 = 32;

/// The maximum total size of a request's headers.
const MAX_HEADER_BYTES: u32 = 16 * 1024;

/// HTTP/2 flow-control windows in bytes, per call and per connection. They are large enough to
/// upload a config without waiting for round trips, and small enough that idle clients hold little
/// memory.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;

/// How long calls in progress may take to finish after the server is asked to stop.
pub(super) const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Listens on `port` on all IPv4 and IPv6 addresses. Falls back to IPv4 only if IPv6 is
/// unavailable.
pub async fn listen_on_all_addresses(port: u16) -> io::Result<Arc<TcpListener>> {
    let listener = match TcpListener::bind((std::net::Ipv6Addr::UNSPECIFIED, port)).await {
        Ok(listener) => listener,
        Err(e) if e.kind() == io::ErrorKind::AddrInUse => return Err(e),
        Err(_) => TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, port)).await?,
    };
    Ok(Arc::new(listener))
}

/// Serves until `stop` is cancelled. Calls in progress then get [`SHUTDOWN_GRACE_PERIOD`] to finish
/// before their connections are closed.
pub(super) async fn run(
    listener: Arc<TcpListener>,
    server_tls: Arc<ServerTls>,
    guard: AuthzLayer,
    routes: Routes,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let kill = CancellationToken::new();
    // Close all connections when this function returns or its future is dropped.
    let _end = kill.clone().drop_guard();
    let (ready, connections) = mpsc::channel(1);
    let accepting = listen::accept_connections(
        listener,
        server_tls,
        guard.revocations.clone(),
        ready,
        stop.clone(),
        kill,
    );
    let serving = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE.0))
        .http2_keepalive_timeout(Some(KEEPALIVE.1))
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .layer(DeadlineLayer)
        .layer(guard)
        .add_routes(routes)
        .serve_with_incoming_shutdown(
            ReceiverStream::new(connections),
            stop.clone().cancelled_owned(),
        );
    let overdue = async {
        stop.cancelled().await;
        tokio::time::sleep(SHUTDOWN_GRACE_PERIOD).await;
    };
    tokio::pin!(accepting, serving, overdue);
    let mut accepts = true;
    loop {
        tokio::select! {
            result = &mut serving => return result,
            () = &mut accepting, if accepts => accepts = false,
            () = &mut overdue => return Ok(()),
        }
    }
}
