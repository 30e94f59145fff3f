//! Observes and configures the pod network's WireGuard device.
//!
//! The device, its peers and their sessions live in the kernel, so they outlast the agent. Only the
//! private key is stored on disk.

pub(crate) mod key;
mod link;
mod wireguard;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use machine_plan::health::probe::Probe;
use machine_plan::network::tunnel::{
    ObservedTunnel, TUNNEL_PORT, TunnelDevice, TunnelPeer, TunnelPublicKey,
};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::NodeError;
use crate::paths::TUNNEL_KEY_FILE;
use crate::probe::PROBE_TIMEOUT;
use crate::time::now_ms;
use key::TunnelPrivateKey;
use link::TunnelLink;
use wireguard::WireGuardSocket;
pub(crate) use wireguard::{WireGuardPeerStatus, WireGuardStatus};

/// The age at which a reconcile pass no longer uses a snapshot. Regular calls of
/// [`TunnelManager::poll_for_change`] keep the snapshot younger.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(15);

/// The timeout of one action, which may load kernel modules or delete hundreds of peers.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Executes the tunnel's actions, and keeps a snapshot of the device so that the cost of a reconcile
/// pass does not depend on the number of peers.
#[derive(Default)]
pub(crate) struct TunnelManager(Mutex<ObservationCache>);

#[derive(Default)]
struct ObservationCache {
    snapshot: Option<TunnelSnapshot>,
    /// The last state that the reconciler has observed, or has been woken for.
    reported: TimedObservation,
}

struct TunnelSnapshot {
    link_index: u32,
    taken: Instant,
    tunnel: ObservedTunnel,
}

#[derive(Default)]
struct TimedObservation {
    tunnel: Probe<ObservedTunnel>,
    unix_seconds: i64,
}

impl TunnelManager {
    /// Returns the device's state for a reconcile pass.
    pub(crate) async fn observe(&self) -> Probe<ObservedTunnel> {
        let mut cache = self.0.lock().await;
        cache.reported = cache.observe().await;
        cache.reported.tunnel.clone()
    }

    /// Refreshes the snapshot, and returns whether the tunnel's state calls for a reconcile pass.
    pub(crate) async fn poll_for_change(&self) -> bool {
        // An action or a pass holds the lock. Waiting would delay the caller's other polls.
        let Ok(mut cache) = self.0.try_lock() else {
            return false;
        };
        cache.snapshot = None;
        let current = cache.observe().await;
        let changed = !current.is_equivalent_to(&cache.reported);
        cache.reported = current;
        changed
    }

    /// Creates or updates the device. The routes come before the key, so that pod traffic does not
    /// follow the default route in clear text if the key cannot be stored.
    pub(crate) async fn configure(&self, device: &TunnelDevice) -> Result<(), NodeError> {
        let work = Box::pin(async {
            TunnelLink::find_or_create()
                .await?
                .configure(device)
                .await?;
            spawn_blocking(|| {
                let key = TunnelPrivateKey::load_or_generate(Path::new(TUNNEL_KEY_FILE))?;
                WireGuardSocket::open()?.set_key_and_port(&key)
            })
            .await?
        });
        self.run_action("configure", work).await
    }

    /// Deletes the peers in `remove`, and then creates or updates the peers in `set`.
    pub(crate) async fn update_peers(
        &self,
        set: &[TunnelPeer],
        remove: &[TunnelPublicKey],
    ) -> Result<(), NodeError> {
        let (set, remove) = (set.to_vec(), remove.to_vec());
        let work = async {
            spawn_blocking(move || WireGuardSocket::open()?.update_peers(&set, &remove)).await?
        };
        self.run_action("update the peers of", work).await
    }

    /// Deletes the key and then the device, whose presence makes the planner repeat an interrupted
    /// removal.
    pub(crate) async fn remove(&self) -> Result<(), NodeError> {
        let work = Box::pin(async {
            key::remove_key_file(Path::new(TUNNEL_KEY_FILE))?;
            match TunnelLink::find().await? {
                Some(link) => link.delete().await,
                None => Ok(()),
            }
        });
        self.run_action("remove", work).await
    }

    async fn run_action(
        &self,
        operation: &'static str,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> Result<(), NodeError> {
        // Holding the lock keeps a poll from storing a snapshot of a half-changed device.
        let mut cache = self.0.lock().await;
        cache.snapshot = None;
        let result = with_timeout(ACTION_TIMEOUT, work).await;
        result.map_err(|error| NodeError::Tunnel {
            operation,
            why: format!("{error:#}"),
        })
    }
}

impl ObservationCache {
    async fn observe(&mut self) -> TimedObservation {
        TimedObservation {
            tunnel: match self.reuse_or_take_snapshot().await {
                Ok(tunnel) => tunnel.map_or(Probe::Absent, Probe::Seen),
                Err(error) => Probe::Unreadable(format!("{error:#}")),
            },
            unix_seconds: now_ms() / 1000,
        }
    }

    async fn reuse_or_take_snapshot(&mut self) -> anyhow::Result<Option<ObservedTunnel>> {
        let Some(index) = link::lookup_index()? else {
            return Ok(None);
        };
        let is_current = self.snapshot.as_ref().is_some_and(|snapshot| {
            snapshot.link_index == index && snapshot.taken.elapsed() < MAX_SNAPSHOT_AGE
        });
        if !is_current {
            self.snapshot = with_timeout(PROBE_TIMEOUT, Box::pin(take_snapshot())).await?;
        }
        Ok(self
            .snapshot
            .as_ref()
            .map(|snapshot| snapshot.tunnel.clone()))
    }
}

impl TimedObservation {
    /// Compares two observations, but ignores the renewed handshakes and the endpoints of connected
    /// peers, which change during normal operation.
    fn is_equivalent_to(&self, other: &Self) -> bool {
        let (Probe::Seen(new), Probe::Seen(old)) = (&self.tunnel, &other.tunnel) else {
            return self.tunnel == other.tunnel;
        };
        new.public_key == old.public_key
            && new.device == old.device
            && new.peers.len() == old.peers.len()
            && new.peers.iter().zip(old.peers.iter()).all(|(new, old)| {
                let connected = new.has_recent_handshake(self.unix_seconds);
                new.public_key == old.public_key
                    && new.allowed_ips == old.allowed_ips
                    && connected == old.has_recent_handshake(other.unix_seconds)
                    && (connected || new.endpoint == old.endpoint)
            })
    }
}

/// Reads the peers and their counters from the kernel. Returns `None` if there is no device.
pub(crate) async fn read_status() -> anyhow::Result<Option<WireGuardStatus>> {
    let read = Box::pin(async {
        if TunnelLink::find().await?.is_none() {
            return Ok(None);
        }
        spawn_blocking(|| WireGuardSocket::open()?.read_status().map(Some)).await?
    });
    with_timeout(PROBE_TIMEOUT, read).await
}

async fn take_snapshot() -> anyhow::Result<Option<TunnelSnapshot>> {
    let Some(link) = TunnelLink::find().await? else {
        return Ok(None);
    };
    let device = link.read_settings().await;
    let device = device.context("cannot list the addresses and routes")?;
    let (status, stored_key) = spawn_blocking(|| {
        let stored = TunnelPrivateKey::load(Path::new(TUNNEL_KEY_FILE))?;
        let stored = stored.map(|key| key.public_key()).transpose()?;
        anyhow::Ok((WireGuardSocket::open()?.read_status()?, stored))
    })
    .await??;
    let is_ready =
        link.is_up && status.listen_port == TUNNEL_PORT && status.public_key == stored_key;
    Ok(Some(TunnelSnapshot {
        link_index: link.index,
        taken: Instant::now(),
        tunnel: ObservedTunnel {
            public_key: stored_key.filter(|_| is_ready),
            device,
            peers: status
                .peers
                .into_values()
                .map(|status| status.peer)
                .collect(),
        },
    }))
}

async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::time::timeout(limit, work)
        .await
        .map_err(|_| anyhow!("the kernel did not respond within {} s", limit.as_secs()))?
}

#[cfg(test)]
mod tests;
