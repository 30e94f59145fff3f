//! The load balancer that a cluster brings along: one address, and behind it whoever takes a
//! connection, those whose API server is ready before others (docs/operations/endpoint.md).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};

/// The longest that one may take to take a connection.
const CONNECT: Duration = Duration::from_secs(1);

/// A machine that is gone says nothing: connections to it are cut after this.
const SILENCE: Duration = Duration::from_secs(5);

/// Between questions whether an API server is ready.
const AGAIN: Duration = Duration::from_millis(250);

/// A control plane machine.
struct Server {
    ip: IpAddr,
    ready: AtomicBool,
}

pub(crate) async fn run(at: &str, ports: &str, to: &str) -> anyhow::Result<std::process::ExitCode> {
    let at: IpAddr = at.parse().context("the address")?;
    let to = to.split(',').map(|ip| {
        let (ip, ready) = (ip.parse()?, AtomicBool::new(false));
        Ok::<_, std::net::AddrParseError>(Server { ip, ready })
    });
    let to: Arc<[Server]> = to.collect::<Result<_, _>>().context("addresses")?;
    for place in 0..to.len() {
        tokio::spawn(watch(Arc::clone(&to), place));
    }
    let mut tasks = Vec::new();
    for port in ports.split(',') {
        let port: u16 = port.parse().context("the port")?;
        let listener = TcpListener::bind((at, port)).await?;
        tasks.push(tokio::spawn(accept(listener, port, Arc::clone(&to))));
    }
    println!("balances {at}");
    for task in tasks {
        task.await??;
    }
    Ok(std::process::ExitCode::SUCCESS)
}

async fn accept(listener: TcpListener, port: u16, to: Arc<[Server]>) -> anyhow::Result<()> {
    let turn = Arc::new(AtomicUsize::new(0));
    loop {
        let (client, _) = listener.accept().await?;
        let (turn, to) = (Arc::clone(&turn), Arc::clone(&to));
        tokio::spawn(async move { serve(client, port, &to, &turn).await });
    }
}

/// Knows whether one is ready.
async fn watch(to: Arc<[Server]>, place: usize) {
    let server = &to[place];
    let url = format!("https://{}/readyz", SocketAddr::new(server.ip, 6443));
    loop {
        let asked = tokio::process::Command::new("curl")
            .args(["--silent", "--insecure", "--fail", "--max-time", "1"])
            .args(["--output", "/dev/null", &url])
            .kill_on_drop(true)
            .status();
        let ready = asked.await.is_ok_and(|status| status.success());
        server.ready.store(ready, Ordering::Relaxed);
        tokio::time::sleep(AGAIN).await;
    }
}

async fn serve(mut client: TcpStream, port: u16, all: &[Server], turn: &AtomicUsize) {
    // Where none is ready, as before a cluster is there, any will do.
    let ready = |server: &&Server| server.ready.load(Ordering::Relaxed);
    let to: Vec<_> = if all.iter().any(|server| ready(&server)) {
        all.iter().filter(ready).collect()
    } else {
        all.iter().collect()
    };
    for _ in &to {
        // Whoever took the last one is asked first: one that is away costs one wait, not every other.
        let next = turn.load(Ordering::Relaxed);
        let address = SocketAddr::new(to[next % to.len()].ip, port);
        let connecting = tokio::time::timeout(CONNECT, TcpStream::connect(address));
        if let Ok(Ok(mut server)) = connecting.await {
            turn.fetch_add(1, Ordering::Relaxed);
            if watched(&server).is_ok() {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            }
            return;
        }
        let _ = turn.compare_exchange(next, next + 1, Ordering::Relaxed, Ordering::Relaxed);
    }
}

fn watched(server: &TcpStream) -> anyhow::Result<()> {
    sockopt::set_tcp_user_timeout(server, u32::try_from(SILENCE.as_millis())?)?;
    sockopt::set_socket_keepalive(server, true)?;
    sockopt::set_tcp_keepidle(server, SILENCE)?;
    sockopt::set_tcp_keepintvl(server, Duration::from_secs(1))?;
    Ok(sockopt::set_tcp_keepcnt(server, 3)?)
}
