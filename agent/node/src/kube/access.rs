//! Chooses the API server and the credentials that this machine uses.

use machine_plan::observed::Probe;

use super::{ClusterAccess, Kube};
use crate::facts;
use crate::ledger::Entry;
use crate::probe::limited;

/// Returns the credentials and the API server that this machine uses with the given config.
pub fn access(entry: &Entry) -> ClusterAccess {
    let config = &entry.bundle.config;
    ClusterAccess::new(config, facts::look(config).node_ip)
}

/// Returns the access with which to drain this machine. A control plane uses the cluster's endpoint
/// if its own API server is not ready, for example because it is still joining.
pub async fn access_going_down(entry: &Entry) -> ClusterAccess {
    let (own, config) = (access(entry), &entry.bundle.config);
    if !config.role().is_control_plane() {
        return own;
    }
    match limited(Kube::default().ready(&own)).await {
        Probe::Seen(()) => own,
        Probe::Absent | Probe::Unreadable(_) => ClusterAccess::elsewhere(config),
    }
}
