//! Refuses a config if one of the machine's components would not start with its settings.

use machine_config::ConfigBundle;
use machine_node::ledger::Ledger;
use machine_node::settings_check::needed_checks;
use machine_plan::render::settings_check::{CheckFindings, SettingsCheck};
use machined_proto::{COMPONENT_REFUSAL_KEY, NOT_CHECKED_PREFIX};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::convert;

/// Returns a check for each component whose settings differ between the active config and `new`.
pub(super) fn checks_for(ledger: &Ledger, new: &ConfigBundle) -> Vec<SettingsCheck> {
    // A staged config may be meant for another image, whose binaries are not here.
    if ledger.kubernetes_version_mismatch(&new.config).is_some() {
        return Vec::new();
    }
    let active = ledger.active_config();
    let old = active.as_ref().map(|entry| &entry.bundle);
    let secrets = (new.secrets.as_ref()).or_else(|| old?.secrets.as_ref());
    let config = ledger.resolve_config_versions(new.config.clone());
    needed_checks(&config, old.map(|old| &old.config), secrets)
}

/// Fails with the first refusal. Otherwise returns the warnings, as lines for a config diff.
pub(super) fn refusal_or_warnings(findings: &CheckFindings) -> Result<String, Status> {
    if let Some(refusal) = findings.refused.first() {
        let mut status = convert::config_field_conflict_status(
            &refusal.field,
            refusal.message.clone(),
            "correct the setting; the machine keeps its config",
        );
        let marker = MetadataValue::from_static("1");
        status.metadata_mut().insert(COMPONENT_REFUSAL_KEY, marker);
        return Err(status);
    }
    let warnings = findings.not_checked.iter();
    Ok(warnings
        .map(|warning| format!("{NOT_CHECKED_PREFIX}{warning}\n"))
        .collect())
}
