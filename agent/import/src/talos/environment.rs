//! Imports the proxy environment variables into `machine.proxy`, and reports all other variables as
//! skipped.

use super::super::draft::field_path;
use super::super::input::InputValue;
use super::super::state::ImportState;

pub(super) fn import_proxy_env_vars(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let to = field_path(&["machine", "proxy"]);
    for (name, value) in state.expect_mapping(item) {
        let field = match name.to_ascii_lowercase().as_str() {
            "http_proxy" => "http",
            "https_proxy" => "https",
            "no_proxy" => "exceptions",
            _ => {
                let why = "machine environment variables other than http_proxy, https_proxy and no_proxy are not supported";
                state.skip_unless_default(
                    Some(value),
                    &[],
                    why,
                    "use machine.proxy to configure an HTTP proxy",
                );
                continue;
            }
        };
        let Some(text) = state.expect_scalar(&value) else {
            continue;
        };
        if field == "exceptions" {
            for host in text
                .split(',')
                .map(str::trim)
                .filter(|host| !host.is_empty())
            {
                state
                    .draft
                    .append_if_valid(to.key(field), host.into(), value.origin.clone());
            }
        } else if !text.is_empty() {
            let url = state.credentials.take_proxy_url_credentials(&text);
            match &url {
                Ok(url) if *url == text => {}
                Ok(_) => state.record_note(
                    &value.origin,
                    "the proxy URL contains a username and password, which are stored under proxy \
                     in the ClusterSecrets instead of in the config",
                    "no action is needed",
                ),
                Err(_) => state.record_skipped(
                    &value.origin,
                    "the username and password in the proxy URL are not imported: they are \
                     malformed, or differ from those in another proxy URL",
                    "set proxy in the ClusterSecrets, which has one username and password for all \
                     requests",
                ),
            }
            let url = url.unwrap_or_else(|rejected| rejected.bare_url);
            state.draft.set_if_valid(to.key(field), url, value.origin);
        }
    }
}
