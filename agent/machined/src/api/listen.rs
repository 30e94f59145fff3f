//! Accepts TCP connections and performs their TLS handshakes, and limits every resource that an
//! unauthenticated client can hold.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use machine_node::time::now_ms;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

use super::peer::{EXPORTER_LABEL, EXPORTER_LENGTH, Peer, PeerIdentity};
use super::tls::ServerTls;

/// Timeout for a TLS handshake. An emulated guest needs about a second.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// How long a connection may stay unauthenticated. Users type the enrolment code before they
/// connect, so this can be short.
const UNPROVED: Duration = Duration::from_secs(60);

/// The maximum number of concurrent connections. Each uses up to about 100 KiB.
const CONNECTIONS: usize = 96;

/// The maximum number of concurrent TLS handshakes.
const HANDSHAKES: usize = 24;

/// The maximum number of concurrent connections from one source (an IPv4 address or an IPv6 /64).
const PER_SOURCE: usize = 24;

/// The maximum number of unfinished handshakes from one source. A client needs no certificate to
/// start a handshake.
const HANDSHAKES_PER_SOURCE: usize = 8;

/// The delay after `accept` fails, for example because there are no free file descriptors.
const BREATHE: Duration = Duration::from_millis(100);

/// Accepts connections until `stop` is canceled, and sends each to `ready` after its TLS handshake.
/// Canceling `kill` closes the connections.
pub(super) async fn accept(
    listener: Arc<TcpListener>,
    front: Arc<ServerTls>,
    ready: mpsc::Sender<io::Result<Connection>>,
    stop: CancellationToken,
    kill: CancellationToken,
) {
    let limit = Arc::new(ConnectionLimit::default());
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(BREATHE).await;
                continue;
            }
        };
        let Some(place) = ConnectionLimit::enter(&limit, remote.ip()) else {
            tracing::debug!("closing the connection from {remote}: too many connections");
            continue;
        };
        let acceptor = TlsAcceptor::from(front.present());
        let (ready, kill) = (ready.clone(), kill.clone());
        tokio::spawn(async move {
            let done = tokio::select! {
                () = kill.cancelled() => return,
                () = place.lost.cancelled() => {
                    tracing::debug!("closing the connection from {remote}: its TLS handshake is unfinished and other clients need the slot");
                    return;
                }
                done = tokio::time::timeout(HANDSHAKE, handshake(acceptor, stream, remote)) => done,
            };
            match done {
                Ok(Ok((stream, peer))) => {
                    place.shake_hands();
                    // If the receiver is gone, the server is stopping and the connection is
                    // dropped.
                    let _ = ready
                        .send(Ok(Connection::new(stream, peer, place, kill)))
                        .await;
                }
                Ok(Err(error)) => tracing::debug!("TLS handshake with {remote} failed: {error}"),
                Err(_) => tracing::debug!("TLS handshake with {remote} timed out"),
            }
        });
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    remote: SocketAddr,
) -> io::Result<(TlsStream<TcpStream>, Peer)> {
    // Responses are small, so Nagle's algorithm would only delay them.
    stream.set_nodelay(true)?;
    let stream = acceptor.accept(stream).await?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() != Some(b"h2") {
        return Err(io::Error::other("the client does not support HTTP/2"));
    }
    let exporter = session
        .export_keying_material([0; EXPORTER_LENGTH], EXPORTER_LABEL, None)
        .map_err(io::Error::other)?;
    let leaf = session.peer_certificates().and_then(|chain| chain.first());
    let identity = leaf.and_then(PeerIdentity::read);
    if leaf.is_some() && identity.is_none() {
        return Err(io::Error::other(
            "the client's certificate has no common name",
        ));
    }
    Ok((stream, Peer::new(remote, identity, exporter)))
}

/// A client connection whose TLS handshake has finished.
pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    peer: Peer,
    end: Pin<Box<dyn Future<Output = &'static str> + Send>>,
    _place: Place,
}

/// The longest interval between checks for certificate expiry, because the wall clock can be
/// changed.
const CLOCK: Duration = Duration::from_secs(60);

impl Connection {
    fn new(
        stream: TlsStream<TcpStream>,
        peer: Peer,
        place: Place,
        kill: CancellationToken,
    ) -> Self {
        let (watched, until) = (peer.clone(), peer.identity().map(|one| one.not_after));
        let lost = place.lost.clone();
        let end = Box::pin(async move {
            tokio::select! {
                () = kill.cancelled_owned() => "the server stopped",
                () = unproved(watched) => "the client did not authenticate in time",
                () = ended(until) => "the client's certificate has expired",
                () = lost.cancelled_owned() => "the connection was closed to make room for other clients",
            }
        });
        Self {
            stream,
            peer,
            end,
            _place: place,
        }
    }

    // Fails once the connection must be closed. Writes check this too, so that a client that stops
    // reading cannot keep the connection open.
    fn ended(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.end.as_mut().poll(context) {
            Poll::Ready(why) => {
                // A finished future must not be polled again, so replace it.
                self.end = Box::pin(std::future::ready(why));
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, why))
            }
            Poll::Pending => Ok(()),
        }
    }
}

async fn unproved(peer: Peer) {
    tokio::time::sleep(UNPROVED).await;
    if peer.proved() {
        std::future::pending::<()>().await;
    }
}

/// Completes after the Unix time `not_after`, in seconds, has passed.
async fn ended(until: Option<i64>) {
    let Some(until) = until else {
        return std::future::pending().await;
    };
    loop {
        let left = until.saturating_add(1).saturating_sub(now_ms() / 1000);
        match u64::try_from(left) {
            Ok(left @ 1..) => tokio::time::sleep(Duration::from_secs(left).min(CLOCK)).await,
            _ => return,
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.ended(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.ended(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Limits the open connections. When all slots are taken, the source with the most connections
/// loses one to a source with fewer, so that no host can lock out another.
#[derive(Default)]
struct ConnectionLimit(Mutex<Inside>);

#[derive(Default)]
struct Inside {
    /// The open connections, oldest first.
    all: Vec<Held>,
    last: u64,
}

struct Held {
    number: u64,
    address: IpAddr,
    shaken: bool,
    lost: CancellationToken,
}

/// One connection's slot in the limiter. It is released on drop.
struct Place {
    limit: Arc<ConnectionLimit>,
    number: u64,
    /// Canceled when the slot is given to another client.
    lost: CancellationToken,
}

impl ConnectionLimit {
    fn enter(limit: &Arc<Self>, remote: IpAddr) -> Option<Place> {
        let address = remote.to_canonical();
        let mut inside = limit.lock();
        let handshakes = Bound {
            of: |held| !held.shaken,
            per_source: HANDSHAKES_PER_SOURCE,
            all: HANDSHAKES,
            spared: 0,
        };
        let connections = Bound {
            of: |_| true,
            per_source: PER_SOURCE,
            all: CONNECTIONS,
            // Never evict a source's only connection, which may be transferring a snapshot.
            spared: 1,
        };
        let bounds = [handshakes, connections];
        let all = &mut inside.all;
        if !bounds.iter().all(|bound| bound.within_source(all, address))
            || !bounds.iter().all(|bound| bound.among_sources(all, address))
        {
            return None;
        }
        inside.last += 1;
        let (number, lost) = (inside.last, CancellationToken::new());
        inside.all.push(Held {
            number,
            address,
            shaken: false,
            lost: lost.clone(),
        });
        drop(inside);
        Some(Place {
            limit: Arc::clone(limit),
            number,
            lost,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inside> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The limits for one class of connections.
struct Bound {
    of: fn(&Held) -> bool,
    per_source: usize,
    all: usize,
    /// A source with no more than this many connections is never evicted.
    spared: usize,
}

impl Bound {
    /// Applies the per-source limit fairly among the addresses of one source. A whole link shares
    /// an IPv6 /64, including both the operator and any greedy client.
    fn within_source(&self, all: &mut Vec<Held>, address: IpAddr) -> bool {
        let beside = |held: &Held| source(held.address) == source(address);
        let holder = |held: &Held| ((self.of)(held) && beside(held)).then_some(held.address);
        self.makes_room(all, self.per_source, address, holder)
    }

    fn among_sources(&self, all: &mut Vec<Held>, address: IpAddr) -> bool {
        let holder = |held: &Held| (self.of)(held).then(|| source(held.address));
        self.makes_room(all, self.all, source(address), holder)
    }

    /// Whether the newcomer gets one of `max_slots` slots. If all are taken, the holder with the
    /// most may lose its oldest connection. `holder` returns the owner of a connection that uses
    /// one of these slots.
    fn makes_room(
        &self,
        all: &mut Vec<Held>,
        places: usize,
        newcomer: IpAddr,
        holder: impl Fn(&Held) -> Option<IpAddr>,
    ) -> bool {
        let holders: Vec<_> = all.iter().filter_map(&holder).collect();
        if holders.len() < places {
            return true;
        }
        let count = |one: IpAddr| holders.iter().filter(|other| **other == one).count();
        let most = holders.iter().copied().map(count).max().unwrap_or(0);
        if most <= count(newcomer).max(self.spared) {
            return false;
        }
        let has_most = |held: &Held| holder(held).map(count) == Some(most);
        if let Some(oldest) = all.iter().position(has_most) {
            all.remove(oldest).lost.cancel();
        }
        true
    }
}

impl Place {
    fn shake_hands(&self) {
        let mut inside = self.limit.lock();
        let mut all = inside.all.iter_mut();
        if let Some(own) = all.find(|held| held.number == self.number) {
            own.shaken = true;
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inside = self.limit.lock();
        inside.all.retain(|held| held.number != self.number);
    }
}

/// Returns the key by which a client is rate-limited: its IPv4 address, or its IPv6 /64, since one
/// host usually controls a whole /64.
pub(super) fn source(remote: IpAddr) -> IpAddr {
    match remote.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::from([a, b, c, d, 0, 0, 0, 0])
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests;
