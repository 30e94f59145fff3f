//! A minimal TCP forwarder that shows the lowest possible overhead of a user-space proxy in front
//! of an API server. It opens a second connection and copies bytes, without health checks or
//! backend selection.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// A running forwarder, which stops when it is dropped.
pub struct Forwarder {
    /// The listening address.
    pub address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

/// Starts a forwarder on a new thread, in the calling thread's network namespace.
pub fn start(to: SocketAddr) -> anyhow::Result<Forwarder> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listener = listener.context("bind the bare forwarder")?;
    listener.set_nonblocking(true)?;
    let at = listener.local_addr()?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let (stop, stopped) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                ended = serve(listener, to) => eprintln!("bench: the bare forwarder stopped: {ended:?}"),
                _ = stopped => {}
            }
        });
    });
    Ok(Forwarder {
        address: at,
        _stop: stop,
    })
}

async fn serve(listener: std::net::TcpListener, to: SocketAddr) -> std::io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (mut client, _) = listener.accept().await?;
        tokio::spawn(async move {
            let mut server = TcpStream::connect(to).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    }
}
