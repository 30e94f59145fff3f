//! Detects an API server that cannot become ready because no key in the config decrypts some
//! Secrets, as after restoring older etcd data.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use machine_plan::observed::Probe;
use tokio::time::Instant;

use crate::etcd::cluster::{EtcdClient, secrets_below};
use crate::ledger::Entry;

/// How long the API server may be unready before the Secrets are scanned. Most API servers are
/// ready by then.
const PATIENCE: Duration = Duration::from_secs(90);

/// How often the scan is repeated while the API server stays unready.
const AGAIN: Duration = Duration::from_secs(300);

/// Scans etcd in the background for Secrets that the config's keys cannot decrypt, and caches their
/// names.
#[derive(Debug, Clone, Default)]
pub struct LockedSecrets(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    unready: Option<Instant>,
    /// When the last scan started, and the config generation that it used.
    asked: Option<(Instant, u64)>,
    names: Vec<String>,
}

impl LockedSecrets {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the names from the last scan, and starts a new scan if one is due. The reconcile
    /// pass does not wait for the scan.
    pub fn look(&self, entry: &Entry, own: IpAddr, api_server: &Probe<()>) -> Vec<String> {
        let generation = entry.generation.number;
        let mut known = self.known();
        match api_server {
            Probe::Seen(()) => *known = Known::default(),
            // The API server is starting or restarting.
            Probe::Absent => {}
            Probe::Unreadable(_) => {
                let since = *known.unready.get_or_insert_with(Instant::now);
                let lately = |(at, of): (Instant, u64)| at.elapsed() < AGAIN && of == generation;
                if since.elapsed() >= PATIENCE && !known.asked.is_some_and(lately) {
                    known.asked = Some((Instant::now(), generation));
                    tokio::spawn(self.clone().ask(entry.clone(), own));
                }
            }
        }
        known.names.clone()
    }

    async fn ask(self, entry: Entry, own: IpAddr) {
        let config = &entry.bundle.config;
        let Some(secrets) = &entry.bundle.secrets else {
            return;
        };
        let (etcd, at): (_, BTreeSet<_>) = match config.etcd_members() {
            Some(members) => (
                EtcdClient::of_api_server(),
                members.iter().copied().collect(),
            ),
            None => (EtcdClient::default(), [own].into()),
        };
        let below = secrets_below(config);
        let names = etcd.secrets_unread_by(&secrets.encryption, &at, &below);
        // Ignore errors: an unreachable etcd is reported by a separate condition.
        if let Ok(names) = names.await {
            self.known().names = names;
        }
    }
}
