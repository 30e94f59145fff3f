//! Mocks an external load balancer. It forwards TCP connections from one address to the control
//! planes, and prefers those whose API server is ready (docs/operations/endpoint.md).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};

/// How long a backend may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A machine that lost power does not close its connections, so they are dropped after this long
/// without a response.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between readiness checks of an API server.
const READINESS_INTERVAL: Duration = Duration::from_millis(250);

/// A control plane machine.
struct Server {
    ip: IpAddr,
    ready: AtomicBool,
}

pub(crate) async fn run(at: &str, ports: &str, to: &str) -> anyhow::Result<std::process::ExitCode> {
    let at: IpAddr = at.parse().context("invalid listen address")?;
    let to = to.split(',').map(|ip| {
        let (ip, ready) = (ip.parse()?, AtomicBool::new(false));
        Ok::<_, std::net::AddrParseError>(Server { ip, ready })
    });
    let to: Arc<[Server]> = to.collect::<Result<_, _>>().context("addresses")?;
    for index in 0..to.len() {
        tokio::spawn(poll_readiness(Arc::clone(&to), index));
    }
    let mut tasks = Vec::new();
    for port in ports.split(',') {
        let port: u16 = port.parse().context("invalid port")?;
        let listener = TcpListener::bind((at, port)).await?;
        tasks.push(tokio::spawn(accept(listener, port, Arc::clone(&to))));
    }
    println!("load balancer is listening on {at}");
    for task in tasks {
        task.await??;
    }
    Ok(std::process::ExitCode::SUCCESS)
}

async fn accept(listener: TcpListener, port: u16, to: Arc<[Server]>) -> anyhow::Result<()> {
    let cursor = Arc::new(AtomicUsize::new(0));
    loop {
        let (client, _) = listener.accept().await?;
        let (cursor, to) = (Arc::clone(&cursor), Arc::clone(&to));
        tokio::spawn(async move { serve(client, port, &to, &cursor).await });
    }
}

/// Polls one backend's `/readyz` forever and records the result.
async fn poll_readiness(to: Arc<[Server]>, index: usize) {
    let server = &to[index];
    let url = format!("https://{}/readyz", SocketAddr::new(server.ip, 6443));
    loop {
        let curl = tokio::process::Command::new("curl")
            .args(["--silent", "--insecure", "--fail", "--max-time", "1"])
            .args(["--output", "/dev/null", &url])
            .kill_on_drop(true)
            .status();
        let ready = curl.await.is_ok_and(|status| status.success());
        server.ready.store(ready, Ordering::Relaxed);
        tokio::time::sleep(READINESS_INTERVAL).await;
    }
}

async fn serve(mut client: TcpStream, port: u16, all: &[Server], cursor: &AtomicUsize) {
    // If no backend is ready, as before bootstrap, try all of them.
    let ready = |server: &&Server| server.ready.load(Ordering::Relaxed);
    let to: Vec<_> = if all.iter().any(|server| ready(&server)) {
        all.iter().filter(ready).collect()
    } else {
        all.iter().collect()
    };
    for _ in &to {
        // Skip past a backend that fails, so that an unreachable one costs a single timeout instead
        // of one on every round.
        let next = cursor.load(Ordering::Relaxed);
        let address = SocketAddr::new(to[next % to.len()].ip, port);
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
        if let Ok(Ok(mut server)) = connecting.await {
            cursor.fetch_add(1, Ordering::Relaxed);
            if enable_keepalive(&server).is_ok() {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            }
            return;
        }
        let _ = cursor.compare_exchange(next, next + 1, Ordering::Relaxed, Ordering::Relaxed);
    }
}

fn enable_keepalive(server: &TcpStream) -> anyhow::Result<()> {
    sockopt::set_tcp_user_timeout(server, u32::try_from(DEAD_PEER_TIMEOUT.as_millis())?)?;
    sockopt::set_socket_keepalive(server, true)?;
    sockopt::set_tcp_keepidle(server, DEAD_PEER_TIMEOUT)?;
    sockopt::set_tcp_keepintvl(server, Duration::from_secs(1))?;
    Ok(sockopt::set_tcp_keepcnt(server, 3)?)
}
