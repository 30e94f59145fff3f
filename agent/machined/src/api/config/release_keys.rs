//! Prevents the removal of a release key that an active extension is signed with.

use machine_config::MachineConfig;
use machine_node::extensions::ExtensionStore;
use machine_node::ledger::Ledger;
use tonic::Status;

use crate::api::{NodeControl, convert};

/// Rejects a config that keeps an active extension but not its signing key. The next boot would lack
/// the extension, and would not be a trial boot that can roll back.
pub(super) fn check_release_key_removal(
    ledger: &Ledger,
    new: &MachineConfig,
    control: &dyn NodeControl,
    store: &ExtensionStore,
) -> Result<(), Status> {
    let Some(current) = ledger.active_config() else {
        return Ok(());
    };
    let old = &current.bundle.config;
    if old.extra_release_public_keys() == new.extra_release_public_keys() {
        return Ok(());
    }
    let system = control.installed_versions();
    let (old_keys, new_keys) = (system.trusted_keys(old), system.trusted_keys(new));
    let report = system.extension_state(store, ledger).report;
    for (name, id) in report.unwrap_or_default().active_set().0 {
        if new.hardware().extensions.contains(&name)
            && store.verified_manifest(&id, &old_keys).is_ok()
            && store.verified_manifest(&id, &new_keys).is_err()
        {
            return Err(convert::config_field_conflict_status(
                "machine.releaseKeys",
                format!("cannot remove the key that signed the active extension {name}"),
                "first roll out a new version of the extension that is signed with another key, \
                 or also remove the extension from machine.extensions",
            ));
        }
    }
    Ok(())
}
