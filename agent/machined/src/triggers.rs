//! What wakes the loop. Triggers never act.

mod poll;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use machine_config::Role;
use machine_node::Node;
use machine_node::host::systemd::Systemd;
use machine_node::ledger::{Entry, Ledger};

use crate::wake::Wake;
pub use poll::poll;

/// Between tries to listen to a bus that went away.
const BUS_RETRY: Duration = Duration::from_secs(2);

/// Between tries to listen to an API server that does not answer, and after one that ended the watch, as it does
/// every few minutes, and when it ends itself.
const CONNECT_RETRY: Duration = Duration::from_secs(5);
const WATCH_RETRY: Duration = Duration::from_secs(1);

/// Kubelets that ask for a serving certificate. Only control planes decide on that.
pub async fn watch_serving(node: Arc<Node>, ledger: Arc<Ledger>, wake: Wake) {
    let begin = async |entry: &Entry| node.serving(entry).await;
    follow(&ledger, &wake, Role::is_control_plane, begin).await;
}

/// Nodes that come, go or change: their pods' ways, and this one's readiness.
pub async fn watch_nodes(node: Arc<Node>, ledger: Arc<Ledger>, wake: Wake) {
    let begin = async |entry: &Entry| node.changes(entry).await;
    follow(&ledger, &wake, Role::has_node, begin).await;
}

/// Watches what machines of some roles have to do with, again and again.
async fn follow<News: Stream<Item = ()>>(
    ledger: &Ledger,
    wake: &Wake,
    concerns: fn(Role) -> bool,
    begin: impl AsyncFn(&Entry) -> Result<News, String>,
) {
    let mut served = false;
    loop {
        let entry = ledger.current();
        let entry = entry.filter(|entry| concerns(entry.bundle.config.role()));
        let began = match &entry {
            Some(entry) => begin(entry).await.ok(),
            None => None,
        };
        let serves = began.is_some();
        if let Some(changes) = began {
            let mut changes = std::pin::pin!(changes);
            while changes.next().await.is_some() {
                wake.wake();
            }
        } else if served {
            // A settled machine would not look for minutes. For as long as the API is away the loop's own looks
            // say so.
            wake.wake();
        }
        served = serves;
        tokio::time::sleep(if serves { WATCH_RETRY } else { CONNECT_RETRY }).await;
    }
}

/// Units whose job has ended, and those that failed.
pub async fn watch_units(systemd: Systemd, wake: Wake) {
    loop {
        if let Ok(changes) = systemd.changes().await {
            // It may have been away: a look says that it is back.
            wake.wake();
            let mut changes = std::pin::pin!(changes);
            while let Some(unit) = changes.next().await {
                // Pods come and go as scopes, slices and mounts; a volume goes with its disk.
                let of_pods = ["var-lib-kubelet-", "run-"]
                    .iter()
                    .any(|at| unit.starts_with(at));
                if unit.ends_with(".service") || unit.ends_with(".mount") && !of_pods {
                    wake.wake();
                }
            }
            wake.wake();
        }
        // The bus went away: the loop's own looks say so; try again calmly.
        tokio::time::sleep(BUS_RETRY).await;
    }
}
