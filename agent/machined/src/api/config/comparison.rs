//! Compares a submitted config with the active config by meaning, for a dry run.

use machine_config::{ClusterSecrets, ConfigBundle};
use machine_plan::reconcile::until_boot::{BootFacts, changes_pending_reboot};
use machined_proto::v1;

pub(super) fn compare(active: &ConfigBundle, submitted: &ConfigBundle) -> v1::ConfigComparison {
    // The active config carries the versions that the machine runs, which no document states.
    let mut config = submitted.config.clone();
    if let Some(running) = active.config.running_component_versions() {
        config = config.with_running_versions(running);
    }
    let shared_secrets = |bundle: &ConfigBundle| {
        let secrets = bundle.secrets.clone()?;
        Some(ClusterSecrets {
            machine_identity: None,
            ..secrets
        })
    };
    let arguments = &active.config.hardware().kernel_arguments;
    let booted = BootFacts {
        arguments: &arguments.iter().map(String::as_str).collect::<Vec<_>>(),
        extensions: Some(&active.config.hardware().extensions),
        memory: None,
    };
    let next_boot = changes_pending_reboot(&[&active.config], &config, &booted);
    v1::ConfigComparison {
        config_differs: config != active.config,
        secrets_differ: shared_secrets(active) != shared_secrets(submitted),
        next_boot: next_boot.iter().map(ToString::to_string).collect(),
    }
}
