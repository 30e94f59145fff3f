//! Chooses the API server and the credentials that this machine uses.

use machine_plan::health::probe::Probe;

use super::{ClusterAccess, KubeApi};
use crate::facts;
use crate::ledger::ConfigEntry;
use crate::probe::with_probe_timeout;

/// Returns the credentials and the API server that this machine uses with the given config.
pub fn cluster_access(entry: &ConfigEntry) -> ClusterAccess {
    let config = &entry.bundle.config;
    ClusterAccess::new(config, facts::observe_host(config).node_ip)
}

/// Returns the access with which to drain this machine. A control plane uses the cluster's endpoint
/// if its own API server is not ready, for example because it is still joining.
pub async fn access_for_drain(entry: &ConfigEntry) -> ClusterAccess {
    let (own, config) = (cluster_access(entry), &entry.bundle.config);
    if !config.role().is_control_plane() {
        return own;
    }
    match with_probe_timeout(KubeApi::default().probe_api_server_readiness(&own)).await {
        Probe::Seen(()) => own,
        Probe::Absent | Probe::Unreadable(_) => ClusterAccess::admin_via_cluster_endpoint(config),
    }
}
