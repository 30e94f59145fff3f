//! Background watchers that wake the reconciler when something changes. They never change the
//! machine themselves.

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

/// The delay before reconnecting to D-Bus.
const BUS_RETRY: Duration = Duration::from_secs(2);

/// The delay before retrying a watch when the Kubernetes API server is unreachable.
const CONNECT_RETRY: Duration = Duration::from_secs(5);
/// The delay before restarting a watch that the API server has closed, which it does every few
/// minutes and at shutdown.
const WATCH_RETRY: Duration = Duration::from_secs(1);

/// Wakes the reconciler when a kubelet requests a serving certificate. Active only on control
/// planes, which approve these requests.
pub async fn watch_serving(node: Arc<Node>, ledger: Arc<Ledger>, wake: Wake) {
    let begin = async |entry: &Entry| node.serving(entry).await;
    follow(&ledger, &wake, Role::is_control_plane, begin).await;
}

/// Wakes the reconciler when a Node is added, removed or changed, which affects the routes to pods
/// and this node's readiness.
pub async fn watch_nodes(node: Arc<Node>, ledger: Arc<Ledger>, wake: Wake) {
    let begin = async |entry: &Entry| node.changes(entry).await;
    follow(&ledger, &wake, Role::has_node, begin).await;
}

/// Keeps a Kubernetes watch open while the machine's role matches `applies_to`, and wakes the
/// reconciler on each change.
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
            // The API server has just become unreachable. Wake the reconciler once, because a
            // settled machine would not notice for minutes; its passes then report the outage.
            wake.wake();
        }
        served = serves;
        tokio::time::sleep(if serves { WATCH_RETRY } else { CONNECT_RETRY }).await;
    }
}

/// Wakes the reconciler when a systemd unit finishes a job or fails.
pub async fn watch_units(systemd: Systemd, wake: Wake) {
    loop {
        if let Ok(changes) = systemd.changes().await {
            // D-Bus may have been down. A reconcile pass clears that condition.
            wake.wake();
            let mut changes = std::pin::pin!(changes);
            while let Some(unit) = changes.next().await {
                // Ignore the scopes, slices and mounts of pods. Other mounts matter, because a data
                // volume disappears with its disk.
                let of_pods = ["var-lib-kubelet-", "run-"]
                    .iter()
                    .any(|at| unit.starts_with(at));
                if unit.ends_with(".service") || unit.ends_with(".mount") && !of_pods {
                    wake.wake();
                }
            }
            wake.wake();
        }
        // D-Bus is unavailable. The reconciler reports that; retry after a delay.
        tokio::time::sleep(BUS_RETRY).await;
    }
}
