//! Fails an import that would drop a security setting of the old API servers. A new API server
//! serves the cluster's clients as soon as it starts, so listing the setting is not enough.

use machine_config::ValueError;

use crate::draft::{InvalidEntryPolicy, field_path};
use crate::state::ImportState;

/// A flag with one of these words in its name controls access or auditing.
const FLAG_WORDS: [&str; 12] = [
    "account",
    "admission",
    "audiences",
    "audit",
    "auth",
    "authentication",
    "authority",
    "authorization",
    "oidc",
    "privileged",
    "requestheader",
    "tls",
];

const FIELDS: [&str; 4] = [
    "admissionConfiguration",
    "auditPolicy",
    "authenticationConfiguration",
    "authorizationConfiguration",
];

/// Reports missing files as errors, and forbids validation to skip a security setting.
pub(super) fn require_api_server_settings(state: &mut ImportState) {
    for (origin, path) in std::mem::take(&mut state.missing_api_server_files) {
        let error = ValueError::new(format!(
            "{path} was not imported, so new API servers would run without this flag"
        ));
        let hint = format!("pass --file {path}=FILE, or remove the flag from the imported files");
        state.record_error(&origin, error.with_hint(hint));
    }
    let api_server = field_path(&["cluster", "apiServer"]);
    for entry in &mut state.draft.0 {
        let name = entry.value["name"].as_str().unwrap_or_default();
        let is_security_flag = entry.path == api_server.key("extraArgs")
            && name.split('-').any(|word| FLAG_WORDS.contains(&word));
        if is_security_flag
            || FIELDS
                .into_iter()
                .any(|field| entry.path == api_server.key(field))
        {
            entry.on_invalid = InvalidEntryPolicy::FailTakeover;
        }
    }
}

/// Extends the hint for an unsupported security setting with the ways to continue the import.
pub(crate) fn explain_required_setting(error: ValueError) -> ValueError {
    let own = error
        .hint
        .as_ref()
        .map(|hint| format!("{hint}; "))
        .unwrap_or_default();
    error.with_hint(
        own + "a takeover cannot omit this setting: change it on the old control planes, or \
               remove it from your copy and add an equivalent to cluster.yaml before a machine \
               joins",
    )
}
