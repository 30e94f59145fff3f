//! Background watchers that wake the reconciler when something changes. They never change the
//! machine themselves.

mod poll;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use machine_config::Role;
use machine_node::Node;
use machine_node::diagnostics::scan::SCAN_UNIT_PREFIX;
use machine_node::host::systemd::Systemd;
use machine_node::kube::KubeError;
use machine_node::ledger::{ConfigEntry, Ledger};
use machine_node::settings_check::SETTINGS_CHECK_UNIT;

use crate::wake::WakeSignal;
pub use poll::poll_host_state;

/// The delay before reconnecting to D-Bus.
const DBUS_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The delay before retrying a watch when the Kubernetes API server is unreachable.
const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before restarting a watch that the API server has closed, which it does every few
/// minutes and at shutdown.
const WATCH_RESTART_DELAY: Duration = Duration::from_secs(1);

/// Wakes the reconciler when a kubelet requests a serving certificate. Active only on control
/// planes, which approve these requests.
pub async fn watch_kubelet_serving_csrs(node: Arc<Node>, ledger: Arc<Ledger>, wake: WakeSignal) {
    let start_watch = async |entry: &ConfigEntry| node.watch_serving_csrs(entry).await;
    run_watch(&ledger, &wake, Role::is_control_plane, start_watch).await;
}

/// Wakes the reconciler when a Node is added, removed or changed, which affects the routes to pods
/// and this node's readiness.
pub async fn watch_nodes(node: Arc<Node>, ledger: Arc<Ledger>, wake: WakeSignal) {
    let start_watch = async |entry: &ConfigEntry| node.watch_kubernetes_nodes(entry).await;
    run_watch(&ledger, &wake, Role::is_kubernetes_node, start_watch).await;
}

/// Keeps a Kubernetes watch open while the machine's role matches `applies_to`, and wakes the
/// reconciler on each change.
async fn run_watch<News: Stream<Item = ()>>(
    ledger: &Ledger,
    wake: &WakeSignal,
    applies_to: fn(Role) -> bool,
    start_watch: impl AsyncFn(&ConfigEntry) -> Result<News, KubeError>,
) {
    let mut was_connected = false;
    loop {
        let entry = ledger.active_config();
        let entry = entry.filter(|entry| applies_to(entry.bundle.config.role()));
        let stream = match &entry {
            Some(entry) => start_watch(entry).await.ok(),
            None => None,
        };
        let connected = stream.is_some();
        if let Some(changes) = stream {
            let mut changes = std::pin::pin!(changes);
            while changes.next().await.is_some() {
                wake.wake();
            }
        } else if was_connected {
            // The API server has just become unreachable. Wake the reconciler once, because a
            // settled machine would not notice for minutes; its passes then report the outage.
            wake.wake();
        }
        was_connected = connected;
        tokio::time::sleep(if connected {
            WATCH_RESTART_DELAY
        } else {
            CONNECT_RETRY_DELAY
        })
        .await;
    }
}

/// Wakes the reconciler when a systemd unit finishes a job or fails.
pub async fn watch_units(systemd: Systemd, wake: WakeSignal) {
    loop {
        if let Ok(changes) = systemd.watch_finished_or_failed_units().await {
            // D-Bus may have been down. A reconcile pass clears that condition.
            wake.wake();
            let mut changes = std::pin::pin!(changes);
            while let Some(unit) = changes.next().await {
                // Ignore the scopes, slices and mounts of pods. Other mounts matter, because a data
                // volume disappears with its disk.
                let is_pod_mount = ["var-lib-kubelet-", "run-"]
                    .iter()
                    .any(|prefix| unit.starts_with(prefix));
                // A scan changes nothing. The poller notices a change in the disks' health.
                let is_scan = unit.starts_with(SCAN_UNIT_PREFIX)
                    || [SETTINGS_CHECK_UNIT, "machined-disk-health.service"].contains(&&*unit);
                if unit.ends_with(".service") && !is_scan
                    || unit.ends_with(".mount") && !is_pod_mount
                {
                    wake.wake();
                }
            }
            wake.wake();
        }
        // D-Bus is unavailable. The reconciler reports that; retry after a delay.
        tokio::time::sleep(DBUS_RETRY_DELAY).await;
    }
}
