//! Refuses key rotations during a takeover, before any file changes. Control planes check again.

use std::path::PathBuf;

use machine_cluster::file::ClusterDefinition;
use machine_config::generate::cluster_id_from_machine_ca;
use machine_config::{ClusterSecrets, ConfigBundle};

use crate::failure::Failure;

/// Fails if the cluster file sets `cluster.takeover`. Without a cluster file, checks `configs`.
pub(super) fn check_no_takeover(
    definition: Option<&ClusterDefinition>,
    configs: &[(PathBuf, ConfigBundle)],
    secrets: &ClusterSecrets,
) -> Result<(), Failure> {
    let has_takeover = match definition {
        Some(definition) => {
            let id = cluster_id_from_machine_ca(secrets).unwrap_or_default();
            definition
                .present_machines()
                .find(|machine| machine.role.is_control_plane())
                .and_then(|machine| definition.render(machine, &id).ok())
                .is_some_and(|rendered| rendered.config.takeover().is_some())
        }
        None => configs
            .iter()
            .any(|(_, bundle)| bundle.config.takeover().is_some()),
    };
    if has_takeover {
        let message = "cannot rotate keys while cluster.takeover is set: the old machines would not get the new keys";
        let next = "retire the old machines, remove cluster.takeover and apply that change first";
        return Err(Failure::refused(message).with_next_step(next));
    }
    Ok(())
}
