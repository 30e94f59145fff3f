//! Imports the machine's hostname from a Talos config.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::Item;

/// Imports the first label of a fully qualified name as the hostname, because Talos uses that label
/// as the node name.
pub(super) fn hostname(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let Some(text) = account.text(&item) else {
        return;
    };
    let (name, domain) = text.split_once('.').unwrap_or((&text, ""));
    if name.is_empty() {
        return;
    }
    if !domain.is_empty() {
        let what = format!("the hostname is imported as {name}, which was the Talos node name");
        let hint =
            format!("to resolve short names in that domain, set machine.network.searchDomains: [{domain}]");
        account.note(&item.origin, &what, hint);
    }
    let path = at(&["machine", "hostname"]);
    account.draft.set(path, name, item.origin);
}
