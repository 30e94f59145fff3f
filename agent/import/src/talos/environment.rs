//! Environment variables: those of a proxy have a field.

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
                let why = "is of an environment, which programs have none of";
                account.leave_unless(
                    Some(value),
                    &[],
                    why,
                    "machine.proxy says where requests go",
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
                    "has a name and a password: they are proxy of the ClusterSecrets, and not in the config",
                    "nothing is needed",
                ),
                Err(_) => account.leave(
                    &value.origin,
                    "has a name and a password that the proxy is not told",
                    "proxy of the ClusterSecrets has one of each, for all requests",
                ),
            }
            let url = url.unwrap_or_else(|bare| bare);
            account.draft.try_set(to.key(field), url, value.origin);
        }
    }
}
