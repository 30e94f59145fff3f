//! Imports the machine's hostname from a Talos config.

use super::super::draft::field_path;
use super::super::input::InputValue;
use super::super::state::ImportState;

/// Imports the first label of a fully qualified name as the hostname, because Talos uses that label
/// as the node name.
pub(super) fn import_hostname(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let Some(text) = state.expect_scalar(&item) else {
        return;
    };
    let (name, domain) = text.split_once('.').unwrap_or((&text, ""));
    if name.is_empty() {
        return;
    }
    if !domain.is_empty() {
        let message = format!(
            "the hostname is imported without its domain as {name}, which was the Talos node name"
        );
        let hint = format!(
            "to resolve short names in the hostname's domain, set machine.network.searchDomains: [{domain}]"
        );
        state.record_note(&item.origin, &message, hint);
    }
    let path = field_path(&["machine", "hostname"]);
    state.draft.set(path, name, item.origin);
}
