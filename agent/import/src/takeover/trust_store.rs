//! Reports the servers that an old component verifies with its machine's trust store, which may
//! contain private CAs that new machines lack.

use machine_config::syntax::{YamlNode, YamlValue};

use super::manifest::StaticPod;
use super::text_at;
use crate::input::ValueOrigin;
use crate::state::ImportState;

/// Checks the API server's `--oidc-*` flags.
pub(super) fn note_oidc_flags(api_server: &StaticPod, state: &mut ImportState) {
    const FLAG: &str = "oidc-issuer-url";
    if api_server.flag(FLAG).is_some() && api_server.flag("oidc-ca-file").is_none() {
        let origin = api_server.origin_of(FLAG, &api_server.container);
        record_note("the OIDC issuer", &origin, state);
    }
}

/// Checks the issuers of an `AuthenticationConfiguration`, and the servers of a webhook's
/// kubeconfig. `node` is a part of the file at `path`.
pub(super) fn note_servers_in_file(
    node: &YamlNode,
    path: &str,
    origin: &ValueOrigin,
    state: &mut ImportState,
) {
    let field = |parent: &str, name: &str| text_at(node, &[parent, name]);
    if field("issuer", "url").is_some() && field("issuer", "certificateAuthority").is_none() {
        record_note(&format!("an OIDC issuer in {path}"), origin, state);
    }
    if field("cluster", "server").is_some_and(|url| url.starts_with("https://"))
        && field("cluster", "certificate-authority").is_none()
        && field("cluster", "certificate-authority-data").is_none()
        && field("cluster", "insecure-skip-tls-verify") != Some("true")
    {
        record_note(&format!("the webhook in {path}"), origin, state);
    }
    for entry in node.list_entries() {
        note_servers_in_file(entry, path, origin, state);
    }
    if let YamlValue::Map(fields) = &node.body {
        for (_, value) in fields {
            note_servers_in_file(value, path, origin, state);
        }
    }
}

fn record_note(server: &str, origin: &ValueOrigin, state: &mut ImportState) {
    let message = format!(
        "{server} has no CA of its own, and new machines trust only public CAs, not the CAs that \
         were added to the old machines"
    );
    let hint = "if a private CA issued the server's certificate, add that CA to machine.trustedCAs";
    state.record_note(origin, &message, hint);
}
