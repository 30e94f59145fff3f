//! `machined readyz`: checks the local kube-apiserver's readiness for keepalived.
//!
//! It runs as a separate process, so that the virtual IP follows readiness even while the agent is
//! down. The result is written to a file that keepalived tracks, in which 0 means ready.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_node::kube::{Connector, Error, KubeClient};
use machine_node::paths::LEAVING;
use machine_plan::render::{PKI, READYZ, UNREADY_FILE};
use tokio::time::{Instant, timeout};

/// The settings of the readiness check. They are reread from the unit's environment file, because
/// keepalived applies changes without a restart.
#[derive(Debug, PartialEq, Eq)]
struct Wish {
    server: SocketAddr,
    interval: Duration,
    patience: Duration,
}

/// Checks kube-apiserver's readiness in a loop. If this process is stopped, keepalived stops too.
pub async fn run() -> anyhow::Result<()> {
    let mut wish = Wish::read()?;
    let mut told = None;
    let mut client = None;
    let mut pace = Pace::new(wish.patience);
    let mut blip = Blip::default();
    let mut told_systemd = false;
    loop {
        if let Ok(new) = Wish::read()
            && new != wish
        {
            (client, pace) = (None, Pace::new(new.patience));
            wish = new;
        }
        // The short hang timeout applies only to a server that was just ready.
        let doubt = match told {
            Some(true) => pace.doubt(&wish),
            _ => wish.patience,
        };
        let ready = !Path::new(LEAVING).exists() && {
            let said = ready(&wish, &mut client, &mut pace, doubt).await;
            blip.ready(said, told == Some(true), &wish)
        };
        if told != Some(ready) {
            tell(ready).with_context(|| format!("cannot write {UNREADY_FILE}"))?;
            let state = if ready { "ready" } else { "not ready" };
            tracing::info!("the API server at {} is {state}", wish.server);
            told = Some(ready);
        }
        let mut states = vec![sd_notify::NotifyState::Watchdog];
        if !std::mem::replace(&mut told_systemd, true) {
            states.push(sd_notify::NotifyState::Ready);
        }
        // The error is ignored, because there is no notification socket outside systemd.
        let _ = sd_notify::notify(&states);
        tokio::time::sleep(wish.interval).await;
    }
}

// The file is written in place, because keepalived reacts when it is closed. It is on a tmpfs, so a
// power cut leaves nothing behind.
fn tell(ready: bool) -> std::io::Result<()> {
    let mut file = std::fs::File::create(UNREADY_FILE)?;
    file.write_all(if ready { b"0" } else { b"1" })
}

/// The result of one request to kube-apiserver's `/readyz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    /// The server forbids anonymous requests (HTTP 403). This may be permanent, or the server has
    /// just started and denies everything until it has loaded its RBAC rules.
    Refuses,
    /// The server responds that it is not ready.
    Unready,
    /// The server does not respond.
    Nothing,
}

/// Delays a change of the reported readiness, and holds the time at which the pending change was
/// first seen.
///
/// Two results are not trusted at once: "not ready" from a server that was ready, and "forbidden"
/// from a server that was not. During an etcd leader election, every API server is briefly not
/// ready (about 0.1 s after a handover). Moving the virtual IP then would break all its
/// connections, and no other server would be any better.
#[derive(Debug, Default)]
struct Blip(Option<Instant>);

impl Blip {
    /// For how many check intervals a ready server must report "not ready" before it counts: 0.5 s
    /// at an interval of 100 ms.
    const QUESTIONS: u32 = 5;

    /// A server that forbids anonymous requests for this long is assumed to have loaded its RBAC
    /// rules, and counts as ready.
    const RULES: Duration = Duration::from_secs(30);

    /// Whether the API server counts as ready.
    fn ready(&mut self, said: Readiness, was: bool, wish: &Wish) -> bool {
        match said {
            Readiness::Unready if was => {
                let since = self.0.get_or_insert_with(Instant::now);
                return since.elapsed() < wish.interval * Self::QUESTIONS;
            }
            Readiness::Refuses if !was => {
                let since = self.0.get_or_insert_with(Instant::now);
                return since.elapsed() >= Self::RULES;
            }
            _ => self.0 = None,
        }
        matches!(said, Readiness::Ready | Readiness::Refuses)
    }
}

/// A decaying maximum of kube-apiserver's recent response times. It scales the hang timeout, so
/// that an emulated or busy machine gets more time.
struct Pace(Duration);

impl Pace {
    /// A request that takes this many times the recent maximum response time is suspected of
    /// hanging.
    const TIMES: u32 = 8;

    /// With each response, the recorded maximum response time decays by one part in this many.
    const FADES: u32 = 16;

    /// Starts with the slowest estimate that `check_timeout` allows, until response times have been
    /// measured.
    fn new(patience: Duration) -> Self {
        Self(patience / Self::TIMES)
    }

    fn took(&mut self, answer: Duration) {
        self.0 = answer.max(self.0 - self.0 / Self::FADES);
    }

    /// Returns how long to wait for `/readyz` before checking whether the server responds at all.
    fn doubt(&self, wish: &Wish) -> Duration {
        (self.0 * Self::TIMES).clamp(wish.interval * 2, wish.patience)
    }
}

/// Sends one `/readyz` request, reusing the previous connection while it works.
///
/// `/readyz` also checks etcd and may be slow. After `hang_timeout`, a liveness request is sent
/// too. If that also takes longer than `hang_timeout`, the server counts as unreachable.
async fn ready(
    wish: &Wish,
    kept: &mut Option<KubeClient>,
    pace: &mut Pace,
    doubt: Duration,
) -> Readiness {
    if kept.is_none() {
        *kept = client(wish.server);
    }
    let Some(client) = kept.clone() else {
        return Readiness::Nothing;
    };
    let begun = Instant::now();
    let asked = client.check("/readyz");
    tokio::pin!(asked);
    let answer = match timeout(doubt, &mut asked).await {
        Ok(answer) => Some(answer),
        Err(_) if doubt < wish.patience && lives(&client, doubt).await => {
            let left = wish.patience.saturating_sub(begun.elapsed());
            timeout(left, asked).await.ok()
        }
        Err(_) => None,
    };
    // A refused connection fails fast, which says nothing about the server's response time.
    if matches!(answer, Some(Ok(()) | Err(Error::Refused { .. }))) {
        pace.took(begun.elapsed());
    }
    match answer {
        Some(Ok(())) => Readiness::Ready,
        // 401 means that the server is serving, but not to anonymous clients. The connection to an
        // unready server is kept, because repeated TLS handshakes would slow down its startup.
        Some(Err(Error::Refused { code: 401, .. })) => Readiness::Ready,
        Some(Err(Error::Refused { code: 403, .. })) => Readiness::Refuses,
        Some(Err(Error::Refused { .. })) => Readiness::Unready,
        _ => {
            // Reconnect next time, because the CA may have changed.
            *kept = None;
            Readiness::Nothing
        }
    }
}

/// Whether kube-apiserver responds at all, with any status. `/version` is open to anonymous clients
/// and does not depend on etcd.
async fn lives(client: &KubeClient, within: Duration) -> bool {
    let asked = timeout(within, client.check("/version")).await;
    matches!(asked, Ok(Ok(()) | Err(Error::Refused { .. })))
}

fn client(server: SocketAddr) -> Option<KubeClient> {
    let authority = std::fs::read_to_string(format!("{PKI}/ca.crt")).ok()?;
    let host = server.ip().to_string();
    let connector = Connector::new(&host, server.port(), &authority, None);
    connector.ok().map(KubeClient::new)
}

impl Wish {
    fn read() -> anyhow::Result<Self> {
        let file = std::fs::read_to_string(READYZ).unwrap_or_default();
        Self::said(&file)
    }

    fn said(file: &str) -> anyhow::Result<Self> {
        let said = |name: &str| {
            let mut lines = file.lines().filter_map(|line| line.split_once('='));
            let value = lines.find(|(key, _)| *key == name);
            let value = value.map(|(_, value)| value.trim_matches('"').to_owned());
            let value = value.or_else(|| std::env::var(name).ok());
            value.with_context(|| format!("environment variable {name} is not set"))
        };
        let milliseconds = |name: &str| -> anyhow::Result<Duration> {
            let text = said(name)?;
            let number = text
                .parse()
                .with_context(|| format!("environment variable {name} is {text:?}, which is not a number"))?;
            Ok(Duration::from_millis(number))
        };
        let server = said("READYZ_SERVER")?;
        Ok(Self {
            server: server
                .parse()
                .with_context(|| format!("READYZ_SERVER is {server:?}, not address:port"))?,
            interval: milliseconds("READYZ_INTERVAL_MILLISECONDS")?,
            patience: milliseconds("READYZ_PATIENCE_MILLISECONDS")?,
        })
    }
}

#[cfg(test)]
mod tests;
