//! Imports the proxy environment variables into `machine.proxy`, and reports all other variables as
//! skipped.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::Item;

pub(super) fn variables(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let to = at(&["machine", "proxy"]);
    for (name, value) in account.fields(item) {
        let field = match name.to_ascii_lowercase().as_str() {
            "http_proxy" => "http",
            "https_proxy" => "https",
            "no_proxy" => "exceptions",
            _ => {
                let why = "environment variables other than the proxy variables are not supported";
                account.leave_unless(
                    Some(value),
                    &[],
                    why,
                    "use machine.proxy to configure an HTTP proxy",
                );
                continue;
            }
        };
        let Some(text) = account.text(&value) else {
            continue;
        };
        if field == "exceptions" {
            for one in text.split(',').map(str::trim).filter(|one| !one.is_empty()) {
                account
                    .draft
                    .try_add(to.key(field), one.into(), value.origin.clone());
            }
        } else if !text.is_empty() {
            let url = account.credentials.proxy(&text);
            match &url {
                Ok(url) if *url == text => {}
                Ok(_) => account.note(
                    &value.origin,
                    "contains a username and password, which are stored under proxy in the ClusterSecrets instead of in the config",
                    "no action is needed",
                ),
                Err(_) => account.leave(
                    &value.origin,
                    "contains a proxy username and password that cannot be imported",
                    "set proxy in the ClusterSecrets, which has one username and password for all requests",
                ),
            }
            let url = url.unwrap_or_else(|bare| bare);
            account.draft.try_set(to.key(field), url, value.origin);
        }
    }
}
