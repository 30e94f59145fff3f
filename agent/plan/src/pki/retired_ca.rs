//! Decides whether a worker's Kubernetes CA is too old for the worker to join.

use machine_config::ClusterSecrets;

/// Whether the control plane with these secrets has forgotten every CA in `fingerprints`, a
/// comma-separated list. Until the forget pass, a worker may join with the old CA and catch up.
pub fn trusts_only_retired_cas(fingerprints: &str, secrets: &ClusterSecrets) -> bool {
    secrets.kubernetes_ca.as_ref().is_some_and(|ca| {
        let forgotten = ca.forgotten_fingerprints();
        fingerprints
            .split(',')
            .all(|trusted| forgotten.iter().any(|one| one == trusted))
    })
}
