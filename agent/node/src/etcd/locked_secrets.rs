//! Whether Secrets keep the API server from getting ready: those that no key of the config opens, as in data of another time.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use machine_plan::observed::Probe;
use tokio::time::Instant;

use crate::etcd::cluster::{EtcdClient, secrets_below};
use crate::ledger::Entry;

/// Most API servers are ready by then.
const PATIENCE: Duration = Duration::from_secs(90);

/// How often all are read, as long as it is not.
const AGAIN: Duration = Duration::from_secs(300);

/// What is known of them.
#[derive(Debug, Clone, Default)]
pub struct LockedSecrets(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    unready: Option<Instant>,
    /// And with which generation of the config.
    asked: Option<(Instant, u64)>,
    names: Vec<String>,
}

impl LockedSecrets {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Their names. They are looked for beside the look, which does not wait.
    pub fn look(&self, entry: &Entry, own: IpAddr, api_server: &Probe<()>) -> Vec<String> {
        let generation = entry.generation.number;
        let mut known = self.known();
        match api_server {
            Probe::Seen(()) => *known = Known::default(),
            // It starts, or starts anew.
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
        // An etcd that does not answer has a condition of its own.
        if let Ok(names) = names.await {
            self.known().names = names;
        }
    }
}
