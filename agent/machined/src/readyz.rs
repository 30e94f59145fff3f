//! `machined readyz`: checks the local kube-apiserver's readiness for keepalived.
//!
//! It runs as a separate process, so that the virtual IP follows readiness even while the agent is
//! down. The result is written to a file that keepalived tracks, in which 0 means ready.

mod cpu;

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_node::kube::{ApiServerConnector, KubeClient, KubeError};
use machine_node::paths::SHUTDOWN_MARKER_FILE;
use machine_plan::render::{PKI_DIR, READYZ_ENV_FILE, READYZ_RESULT_FILE};
use tokio::time::{Instant, timeout};

use self::cpu::{CpuMeter, IdleTimeSource};

/// The timeout of a `/readyz` request while the machine's CPUs are saturated. A failover would break
/// the clients' connections, and move the same load to the next machine.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of the readiness check. They are reread from the unit's environment file, because
/// keepalived applies changes without a restart.
#[derive(Debug, PartialEq, Eq)]
struct ReadyzOptions {
    server: SocketAddr,
    interval: Duration,
    timeout: Duration,
}

/// Checks kube-apiserver's readiness in a loop. If this process is stopped, keepalived stops too.
pub async fn monitor_api_server_readiness() -> anyhow::Result<()> {
    let mut options = ReadyzOptions::read()?;
    let mut reported = None;
    let mut client = None;
    let mut latency = LatencyEstimate::new(options.timeout);
    let mut debounce = ReadinessDebounce::default();
    let mut notified_systemd = false;
    let mut woke_early = false;
    loop {
        if let Ok(new) = ReadyzOptions::read()
            && new != options
        {
            (client, latency) = (None, LatencyEstimate::new(new.timeout));
            options = new;
        }
        // The short hang timeout applies only to a server that was just ready.
        let hang_timeout = match reported {
            Some(true) => latency.hang_timeout(&options),
            _ => options.timeout,
        };
        let ready = !Path::new(SHUTDOWN_MARKER_FILE).exists() && {
            let readiness = probe_readiness(
                &options,
                &mut client,
                &mut latency,
                hang_timeout,
                cpu::idle_time,
            )
            .await;
            debounce.is_ready(readiness, reported == Some(true), &options)
        };
        if reported != Some(ready) {
            write_readiness_file(ready)
                .with_context(|| format!("cannot write {READYZ_RESULT_FILE}"))?;
            let state = if ready { "ready" } else { "not ready" };
            tracing::info!("the API server at {} is {state}", options.server);
            reported = Some(ready);
        }
        let mut states = vec![sd_notify::NotifyState::Watchdog];
        if !std::mem::replace(&mut notified_systemd, true) {
            states.push(sd_notify::NotifyState::Ready);
        }
        // The error is ignored, because there is no notification socket outside systemd.
        let _ = sd_notify::notify(&states);
        // Waking early only every other time keeps a server that closes each connection from being
        // checked in a busy loop.
        let watched = client.as_ref().filter(|_| ready && !woke_early);
        woke_early = wait_for_next_check(options.interval, watched).await;
    }
}

/// Sleeps for `interval`, or until a connection of `client` closes, so that an API server's exit is
/// noticed at once. Returns whether a connection closed.
async fn wait_for_next_check(interval: Duration, client: Option<&KubeClient>) -> bool {
    match client {
        Some(client) => timeout(interval, client.connection_closed()).await.is_ok(),
        None => {
            tokio::time::sleep(interval).await;
            false
        }
    }
}

// The file is written in place, because keepalived reacts when it is closed. It is on a tmpfs, so a
// power cut leaves nothing behind.
fn write_readiness_file(ready: bool) -> std::io::Result<()> {
    let mut file = std::fs::File::create(READYZ_RESULT_FILE)?;
    file.write_all(if ready { b"0" } else { b"1" })
}

/// The result of one request to kube-apiserver's `/readyz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    /// The server forbids anonymous requests (HTTP 403). This may be permanent, or the server has
    /// just started and denies everything until it has loaded its RBAC rules.
    Forbidden,
    /// The server responds that it is not ready.
    Unready,
    /// The server does not respond.
    Unreachable,
}

/// Delays a change of the reported readiness, and holds the time at which the pending change was
/// first seen.
///
/// Two results are not trusted at once: "not ready" from a server that was ready, and "forbidden"
/// from a server that was not. During an etcd leader election, every API server is briefly not
/// ready (about 0.1 s after a handover). Moving the virtual IP then would break all its
/// connections, and no other server would be any better.
#[derive(Debug, Default)]
struct ReadinessDebounce(Option<Instant>);

impl ReadinessDebounce {
    /// For how many check intervals a ready server must report "not ready" before it counts: 0.5 s
    /// at an interval of 100 ms.
    const UNREADY_CHECKS: u32 = 5;

    /// A server that forbids anonymous requests for this long is assumed to have loaded its RBAC
    /// rules, and counts as ready.
    const RBAC_LOAD_TIMEOUT: Duration = Duration::from_secs(30);

    /// Whether the API server counts as ready.
    fn is_ready(&mut self, readiness: Readiness, was_ready: bool, options: &ReadyzOptions) -> bool {
        match readiness {
            Readiness::Unready if was_ready => {
                let since = self.0.get_or_insert_with(Instant::now);
                return since.elapsed() < options.interval * Self::UNREADY_CHECKS;
            }
            Readiness::Forbidden if !was_ready => {
                let since = self.0.get_or_insert_with(Instant::now);
                return since.elapsed() >= Self::RBAC_LOAD_TIMEOUT;
            }
            _ => self.0 = None,
        }
        matches!(readiness, Readiness::Ready | Readiness::Forbidden)
    }
}

/// A decaying maximum of kube-apiserver's recent response times. It scales the hang timeout, so
/// that an emulated or busy machine gets more time.
struct LatencyEstimate(Duration);

impl LatencyEstimate {
    /// A request that takes this many times the recent maximum response time is suspected of
    /// hanging.
    const HANG_LATENCY_FACTOR: u32 = 8;

    /// With each response, the recorded maximum response time decays by one part in this many.
    const DECAY_DIVISOR: u32 = 16;

    /// Starts with the slowest estimate that `check_timeout` allows, until response times have been
    /// measured.
    fn new(check_timeout: Duration) -> Self {
        Self(check_timeout / Self::HANG_LATENCY_FACTOR)
    }

    fn record(&mut self, response_time: Duration) {
        self.0 = response_time.max(self.0 - self.0 / Self::DECAY_DIVISOR);
    }

    /// Returns how long to wait for `/readyz` before checking whether the server responds at all.
    fn hang_timeout(&self, options: &ReadyzOptions) -> Duration {
        (self.0 * Self::HANG_LATENCY_FACTOR).clamp(options.interval * 2, options.timeout)
    }
}

/// Sends one `/readyz` request, reusing the previous connection while it works.
///
/// `/readyz` also checks etcd and may be slow. After `hang_timeout`, a liveness request is sent
/// too. If that also takes longer than `hang_timeout`, the server counts as unreachable, unless
/// the CPUs are saturated.
async fn probe_readiness(
    options: &ReadyzOptions,
    cached_client: &mut Option<KubeClient>,
    latency: &mut LatencyEstimate,
    hang_timeout: Duration,
    idle_time: IdleTimeSource,
) -> Readiness {
    if cached_client.is_none() {
        *cached_client = client(options.server);
    }
    let Some(client) = cached_client.clone() else {
        return Readiness::Unreachable;
    };
    let started = Instant::now();
    let cpus = CpuMeter::start(idle_time);
    let request = client.check_get_succeeds("/readyz");
    tokio::pin!(request);
    let mut response = match timeout(hang_timeout, &mut request).await {
        Ok(response) => Some(response),
        Err(_) if hang_timeout < options.timeout && is_responsive(&client, hang_timeout).await => {
            let left = options.timeout.saturating_sub(started.elapsed());
            timeout(left, &mut request).await.ok()
        }
        Err(_) => None,
    };
    while response.is_none() && started.elapsed() < OVERLOAD_TIMEOUT && cpus.is_saturated() {
        response = timeout(options.interval, &mut request).await.ok();
    }
    // A refused connection fails fast, which says nothing about the server's response time.
    if matches!(response, Some(Ok(()) | Err(KubeError::Refused { .. }))) {
        latency.record(started.elapsed());
    }
    match response {
        Some(Ok(())) => Readiness::Ready,
        // 401 means that the server is serving, but not to anonymous clients. The connection to an
        // unready server is kept, because repeated TLS handshakes would slow down its startup.
        Some(Err(KubeError::Refused { code: 401, .. })) => Readiness::Ready,
        Some(Err(KubeError::Refused { code: 403, .. })) => Readiness::Forbidden,
        Some(Err(KubeError::Refused { .. })) => Readiness::Unready,
        _ => {
            // Reconnect next time, because the CA may have changed.
            *cached_client = None;
            Readiness::Unreachable
        }
    }
}

/// Whether kube-apiserver responds at all, with any status. `/version` is open to anonymous clients
/// and does not depend on etcd.
async fn is_responsive(client: &KubeClient, within: Duration) -> bool {
    let request = timeout(within, client.check_get_succeeds("/version")).await;
    matches!(request, Ok(Ok(()) | Err(KubeError::Refused { .. })))
}

fn client(server: SocketAddr) -> Option<KubeClient> {
    let ca_pem = std::fs::read_to_string(format!("{PKI_DIR}/ca.crt")).ok()?;
    let host = server.ip().to_string();
    let connector = ApiServerConnector::new(&host, server.port(), &ca_pem, None);
    connector.ok().map(KubeClient::new)
}

impl ReadyzOptions {
    fn read() -> anyhow::Result<Self> {
        let file = std::fs::read_to_string(READYZ_ENV_FILE).unwrap_or_default();
        Self::parse(&file)
    }

    fn parse(file: &str) -> anyhow::Result<Self> {
        let setting = |name: &str| {
            let mut lines = file.lines().filter_map(|line| line.split_once('='));
            let value = lines.find(|(key, _)| *key == name);
            let value = value.map(|(_, value)| value.trim_matches('"').to_owned());
            let value = value.or_else(|| std::env::var(name).ok());
            value.with_context(|| {
                format!(
                    "cannot configure the API server readiness check: {name} is set neither in \
                     its settings file nor in the environment"
                )
            })
        };
        let milliseconds = |name: &str| -> anyhow::Result<Duration> {
            let text = setting(name)?;
            let number = text.parse().with_context(|| {
                format!(
                    "cannot configure the API server readiness check: {name} is {text:?}, which \
                     is not a number of milliseconds"
                )
            })?;
            Ok(Duration::from_millis(number))
        };
        let server = setting("READYZ_SERVER")?;
        Ok(Self {
            server: server.parse().with_context(|| {
                format!(
                    "cannot configure the API server readiness check: READYZ_SERVER is \
                     {server:?}, not address:port"
                )
            })?,
            interval: milliseconds("READYZ_INTERVAL_MILLISECONDS")?,
            timeout: milliseconds("READYZ_PATIENCE_MILLISECONDS")?,
        })
    }
}

#[cfg(test)]
mod tests;
