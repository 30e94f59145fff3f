//! Forwards TCP ports from the host's loopback address into the cluster's network.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::ForwardedPort;

/// Further clients wait in the listener's queue. Two ports stay below the usual limit of 1024 files.
const MAX_CONNECTIONS: usize = 200;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// An idle connection to a machine that has lost its power is closed after these probes.
/// `TCP_USER_TIMEOUT` would also close the connection of a machine that only reads slowly.
const KEEPALIVE_PROBES: u32 = 4;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Ports that are bound in the host's network namespace.
pub struct Listeners(Vec<(std::net::TcpListener, SocketAddrV4)>);

impl Listeners {
    /// Binds the ports. The calling thread must still be in the host's network namespace.
    pub fn bind(ports: &[ForwardedPort]) -> anyhow::Result<Self> {
        let bind = |port: &ForwardedPort| {
            let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port.host_port);
            let listener = std::net::TcpListener::bind(address)
                .with_context(|| format!("cannot listen on {address}"))?;
            listener.set_nonblocking(true)?;
            anyhow::Ok((listener, port.destination))
        };
        ports.iter().map(bind).collect::<Result<_, _>>().map(Self)
    }

    /// Forwards connections in the background, into the network namespace of the runtime's thread.
    pub fn serve(self) -> anyhow::Result<()> {
        for (listener, destination) in self.0 {
            tokio::spawn(accept(TcpListener::from_std(listener)?, destination));
        }
        Ok(())
    }
}

async fn accept(listener: TcpListener, destination: SocketAddrV4) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        tokio::spawn(async move {
            // The client sees an error as a closed connection.
            let _ = forward(client, destination).await;
            drop(permit);
        });
    }
}

async fn forward(mut client: TcpStream, destination: SocketAddrV4) -> std::io::Result<()> {
    let mut server =
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(destination)).await??;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&server, true)?;
    sockopt::set_tcp_keepidle(&server, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&server, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&server, KEEPALIVE_PROBES)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
