//! Detects an API server that cannot become ready because no key in the config decrypts some
//! Secrets, as after restoring older etcd data.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use machine_plan::health::probe::Probe;
use tokio::time::Instant;

use crate::etcd::cluster::{EtcdClient, ScanRange, secrets_key_prefix};
use crate::ledger::ConfigEntry;

/// How long the API server may be unready before the Secrets are scanned. Most API servers are
/// ready by then.
const UNREADY_GRACE_PERIOD: Duration = Duration::from_secs(90);

/// How often the scan is repeated while the API server stays unready.
const RESCAN_INTERVAL: Duration = Duration::from_secs(300);

/// Scans etcd in the background for Secrets that the config's keys cannot decrypt, and caches their
/// names.
#[derive(Debug, Clone, Default)]
pub struct UndecryptableSecretsScanner(Arc<Mutex<ScanState>>);

#[derive(Debug, Default)]
struct ScanState {
    unready_since: Option<Instant>,
    /// When the last scan started, and the config generation that it used.
    last_scan: Option<(Instant, u64)>,
    names: Vec<String>,
}

impl UndecryptableSecretsScanner {
    fn state(&self) -> MutexGuard<'_, ScanState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the names from the last scan, and starts a new scan if one is due. The reconcile
    /// pass does not wait for the scan.
    pub fn poll_undecryptable_secrets(
        &self,
        entry: &ConfigEntry,
        node_ip: IpAddr,
        api_server: &Probe<()>,
    ) -> Vec<String> {
        let generation = entry.generation.number;
        let mut state = self.state();
        match api_server {
            Probe::Seen(()) => *state = ScanState::default(),
            // The API server is starting or restarting.
            Probe::Absent => {}
            Probe::Unreadable(_) => {
                let since = *state.unready_since.get_or_insert_with(Instant::now);
                let is_recent = |(at, scanned_generation): (Instant, u64)| {
                    at.elapsed() < RESCAN_INTERVAL && scanned_generation == generation
                };
                if since.elapsed() >= UNREADY_GRACE_PERIOD
                    && !state.last_scan.is_some_and(is_recent)
                {
                    state.last_scan = Some((Instant::now(), generation));
                    tokio::spawn(self.clone().scan(entry.clone(), node_ip));
                }
            }
        }
        state.names.clone()
    }

    async fn scan(self, entry: ConfigEntry, node_ip: IpAddr) {
        let config = &entry.bundle.config;
        let Some(secrets) = &entry.bundle.secrets else {
            return;
        };
        let (etcd, at): (_, BTreeSet<_>) = match config.dedicated_etcd_addresses() {
            Some(members) => (
                EtcdClient::with_api_server_cert(),
                members.iter().copied().collect(),
            ),
            None => (EtcdClient::default(), [node_ip].into()),
        };
        let prefix = secrets_key_prefix(config);
        let range = ScanRange::new(&prefix, &secrets.encryption);
        let names = etcd.undecryptable_secrets(&secrets.encryption, &at, range);
        // Ignore errors: an unreachable etcd is reported by a separate condition.
        if let Ok(names) = names.await {
            self.state().names = names;
        }
    }
}
