//! What the machine is called.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::Item;

/// The first part of a full name is the node's; the rest is a domain.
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
        let what = format!("the machine is called {name}, as its node was");
        let hint =
            format!("machine.network.searchDomains: [{domain}] for short names of that domain");
        account.note(&item.origin, &what, hint);
    }
    let path = at(&["machine", "hostname"]);
    account.draft.set(path, name, item.origin);
}
