//! From the socket to proven TLS connections, with a bound on everything a stranger can hold.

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

/// The longest a handshake may take. A guest under emulation needs about a second.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// The longest a connection may stay without proving who it is: a person types the code before
/// connecting, not after.
const UNPROVED: Duration = Duration::from_secs(60);

/// Connections at once; each costs some 100 KiB in the worst case.
const CONNECTIONS: usize = 96;

/// Handshakes at once.
const HANDSHAKES: usize = 24;

/// Connections from one source (an IPv4 address or an IPv6 /64) at once.
const PER_SOURCE: usize = 24;

/// And those of them whose handshake is not finished: no certificate is needed for these.
const HANDSHAKES_PER_SOURCE: usize = 8;

/// A pause after the system refused a connection, for example for want of descriptors.
const BREATHE: Duration = Duration::from_millis(100);

/// Accepts until `stop`, and hands over connections whose handshake is done. They end at `kill`.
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
            tracing::debug!("too many connections: {remote} is closed");
            continue;
        };
        let acceptor = TlsAcceptor::from(front.present());
        let (ready, kill) = (ready.clone(), kill.clone());
        tokio::spawn(async move {
            let done = tokio::select! {
                () = kill.cancelled() => return,
                () = place.lost.cancelled() => {
                    tracing::debug!("{remote} did not finish its handshake, and others needed its place");
                    return;
                }
                done = tokio::time::timeout(HANDSHAKE, handshake(acceptor, stream, remote)) => done,
            };
            match done {
                Ok(Ok((stream, peer))) => {
                    place.shake_hands();
                    // Nobody takes it any more: the server stops, and so does this.
                    let _ = ready
                        .send(Ok(Connection::new(stream, peer, place, kill)))
                        .await;
                }
                Ok(Err(error)) => tracing::debug!("TLS handshake of {remote} refused: {error}"),
                Err(_) => tracing::debug!("TLS handshake of {remote} took too long"),
            }
        });
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    remote: SocketAddr,
) -> io::Result<(TlsStream<TcpStream>, Peer)> {
    // Answers are small: waiting to fill a segment only delays them.
    stream.set_nodelay(true)?;
    let stream = acceptor.accept(stream).await?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() != Some(b"h2") {
        return Err(io::Error::other("the client does not speak HTTP/2"));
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

/// An established connection.
pub(super) struct Connection {
    stream: TlsStream<TcpStream>,
    peer: Peer,
    end: Pin<Box<dyn Future<Output = &'static str> + Send>>,
    _place: Place,
}

/// The longest between two looks at the clock, which may be set.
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
                () = unproved(watched) => "the other end did not prove itself in time",
                () = ended(until) => "the client's certificate has ended",
                () = lost.cancelled_owned() => "others needed its place",
            }
        });
        Self {
            stream,
            peer,
            end,
            _place: place,
        }
    }

    // Checked in writes too: a client that stops reading must not outstay its time.
    fn ended(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.end.as_mut().poll(context) {
            Poll::Ready(why) => {
                // A finished future is not polled again.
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

/// Once that second is over, in Unix time.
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

/// Who is inside. When all places are taken, whoever has most of them gives one to who has fewer: no host shuts another out, whatever it
/// does with its connections.
#[derive(Default)]
struct ConnectionLimit(Mutex<Inside>);

#[derive(Default)]
struct Inside {
    /// The longest first.
    all: Vec<Held>,
    last: u64,
}

struct Held {
    number: u64,
    address: IpAddr,
    shaken: bool,
    lost: CancellationToken,
}

/// A place inside, given back when dropped.
struct Place {
    limit: Arc<ConnectionLimit>,
    number: u64,
    /// Cancelled when others need it.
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
            // It may be a snapshot on its way.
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

/// How many there may be of some.
struct Bound {
    of: fn(&Held) -> bool,
    per_source: usize,
    all: usize,
    /// Who has no more of them keeps them.
    spared: usize,
}

impl Bound {
    /// Among the addresses of one source: a whole link shares its IPv6 /64, the operator and who is greedy alike.
    fn within_source(&self, all: &mut Vec<Held>, address: IpAddr) -> bool {
        let beside = |held: &Held| source(held.address) == source(address);
        let holder = |held: &Held| ((self.of)(held) && beside(held)).then_some(held.address);
        self.makes_room(all, self.per_source, address, holder)
    }

    fn among_sources(&self, all: &mut Vec<Held>, address: IpAddr) -> bool {
        let holder = |held: &Held| (self.of)(held).then(|| source(held.address));
        self.makes_room(all, self.all, source(address), holder)
    }

    /// Whether the newcomer gets one of so many places, for which the greediest holder may lose its oldest. `holder` says whose a
    /// connection is, where it has one of these places.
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

/// What counts as one source: whoever has one IPv6 address usually has its whole /64.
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
