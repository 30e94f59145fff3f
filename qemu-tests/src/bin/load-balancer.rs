//! Mocks an external load balancer. It forwards TCP connections from one address to the control
//! planes, and prefers those whose API server is ready (docs/operations/endpoint.md).

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::net::sockopt;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// How long a backend may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A machine that lost power does not close its connections, so they are dropped after this long
/// without a response.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between readiness checks of an API server.
const READINESS_INTERVAL: Duration = Duration::from_millis(250);

/// Limits how long a curl process outlives a killed load balancer.
const CHECKS_PER_PROCESS: u32 = 20;

/// A control plane machine.
struct Server {
    ip: IpAddr,
    /// A disabled server gets no checks and no new connections.
    disabled: AtomicBool,
    ready: AtomicBool,
    /// The number of this server's last successful check, counted across all servers, or 0.
    last_passed: AtomicUsize,
}

impl Server {
    fn new(ip: IpAddr) -> Self {
        let (disabled, ready, last_passed) = Default::default();
        Self {
            ip,
            disabled,
            ready,
            last_passed,
        }
    }

    fn record_check(&self, ready: bool) {
        static PASSED: AtomicUsize = AtomicUsize::new(1);
        if ready {
            let number = PASSED.fetch_add(1, Ordering::Relaxed);
            self.last_passed.store(number, Ordering::Relaxed);
        }
        if self.ready.swap(ready, Ordering::Relaxed) != ready {
            let state = if ready { "ready" } else { "not ready" };
            eprintln!("load balancer: the API server at {} is {state}", self.ip);
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, at, ports, to] = &args[..] else {
        anyhow::bail!("usage: load-balancer ADDRESS PORT,... ADDRESS,...");
    };
    let at: IpAddr = at.parse().context("invalid listen address")?;
    let to = to.split(',').map(|ip| ip.parse().map(Server::new));
    let to: Arc<[Server]> = to.collect::<Result<_, _>>().context("addresses")?;
    for index in 0..to.len() {
        tokio::spawn(poll_readiness(Arc::clone(&to), index));
    }
    let servers = Arc::clone(&to);
    std::thread::spawn(move || handle_commands(&servers));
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
    Ok(())
}

/// Reads the commands `enable ADDRESS` and `disable ADDRESS` from standard input.
fn handle_commands(servers: &[Server]) {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let (command, ip) = line.split_once(' ').unwrap_or_default();
        for server in servers.iter().filter(|server| ip.parse() == Ok(server.ip)) {
            server
                .disabled
                .store(command == "disable", Ordering::Relaxed);
        }
    }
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
    loop {
        if server.disabled.load(Ordering::Relaxed) {
            server.record_check(false);
        } else if let Err(error) = run_checks(server).await {
            eprintln!("load balancer: cannot check {}: {error:#}", server.ip);
            server.record_check(false);
        }
        tokio::time::sleep(READINESS_INTERVAL).await;
    }
}

/// Runs a series of checks in one curl process, until the series ends or the server is disabled.
/// A process and a TLS handshake for each check would use as much CPU time as the cluster's etcd.
async fn run_checks(server: &Server) -> anyhow::Result<()> {
    let address = SocketAddr::new(server.ip, 6443);
    // curl sends one request for each number in the range, and does not send the fragment.
    let urls = format!("https://{address}/readyz#[1-{CHECKS_PER_PROCESS}]");
    let rate = format!("{}/m", 60_000 / READINESS_INTERVAL.as_millis());
    let mut curl = tokio::process::Command::new("curl")
        .args(["--silent", "--insecure", "--http1.1", "--max-time", "1"])
        // Unlike standard output, standard error is not buffered.
        .args(["--write-out", "%{stderr}%{http_code}\n"])
        .args(["--rate", &rate, &urls])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("start curl")?;
    let mut codes = BufReader::new(curl.stderr.take().context("curl has no pipe")?).lines();
    while let Some(code) = codes.next_line().await? {
        if server.disabled.load(Ordering::Relaxed) {
            break;
        }
        ensure!(code.parse::<u16>().is_ok(), "curl printed {code:?}");
        server.record_check(code == "200");
    }
    Ok(())
}

/// Returns the servers to try for a new connection, in order. Ready servers take turns.
///
/// If none is ready, the server that was ready last comes first. On a busy host, a working server
/// can miss a check, while a server that has just started would answer 403 to everyone.
fn candidates(all: &[Server], turn: usize) -> Vec<IpAddr> {
    let ready = |server: &&Server| server.ready.load(Ordering::Relaxed);
    let all = all
        .iter()
        .filter(|server| !server.disabled.load(Ordering::Relaxed));
    let mut to: Vec<_> = all.clone().filter(ready).collect();
    let none_ready = to.is_empty();
    if none_ready {
        to.extend(all);
    }
    let first = turn % to.len().max(1);
    to.rotate_left(first);
    if none_ready {
        to.sort_by_cached_key(|server| Reverse(server.last_passed.load(Ordering::Relaxed)));
    }
    to.iter().map(|server| server.ip).collect()
}

async fn serve(mut client: TcpStream, port: u16, all: &[Server], cursor: &AtomicUsize) {
    for ip in candidates(all, cursor.fetch_add(1, Ordering::Relaxed)) {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((ip, port)));
        if let Ok(Ok(mut server)) = connecting.await {
            if enable_keepalive(&server).is_ok() {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            }
            return;
        }
        // Skip past a backend that fails, so that the next connection does not start with it.
        cursor.fetch_add(1, Ordering::Relaxed);
    }
}

fn enable_keepalive(server: &TcpStream) -> anyhow::Result<()> {
    sockopt::set_tcp_user_timeout(server, u32::try_from(DEAD_PEER_TIMEOUT.as_millis())?)?;
    sockopt::set_socket_keepalive(server, true)?;
    sockopt::set_tcp_keepidle(server, DEAD_PEER_TIMEOUT)?;
    sockopt::set_tcp_keepintvl(server, Duration::from_secs(1))?;
    Ok(sockopt::set_tcp_keepcnt(server, 3)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_that_missed_a_check_comes_before_a_server_that_is_starting() {
        let all = [1, 2].map(|last| Server::new([192, 0, 2, last].into()));
        let [starting, working] = &all;
        let firsts = || [0, 1].map(|turn| candidates(&all, turn)[0]);
        assert_eq!(firsts(), [starting.ip, working.ip]);
        starting.record_check(true);
        working.record_check(true);
        assert_eq!(firsts(), [starting.ip, working.ip]);
        starting.record_check(false);
        working.record_check(true);
        assert_eq!(candidates(&all, 0), [working.ip]);
        working.record_check(false);
        assert_eq!(firsts(), [working.ip, working.ip]);
    }
}
