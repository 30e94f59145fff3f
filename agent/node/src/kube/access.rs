//! Chooses the API server and the credentials that this machine uses.

use machine_plan::observed::Probe;

use super::{ClusterAccess, Kube};
use crate::facts;
use crate::ledger::Entry;
use crate::probe::limited;

/// As whom, and where, this machine asks the cluster's API.
pub fn access(entry: &Entry) -> ClusterAccess {
    let config = &entry.bundle.config;
    ClusterAccess::new(config, facts::look(config).node_ip)
}

/// The same for a machine that goes down, whose pods are another API server's business where its own is not
/// ready: one that only joins has none.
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
