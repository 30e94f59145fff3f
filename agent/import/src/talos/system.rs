//! Imports Talos's documents for trusted CAs, the watchdog and files in `/etc`.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::Section;
use super::documents::Parts;
use super::machine;

pub(super) fn trusted_roots(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let _ = section.take("name");
    if let Some(item) = section.take("certificates")
        && let Some(text) = account.text(&item)
    {
        let to = at(&["machine", "trustedCAs"]);
        account.draft.try_add(to, text.into(), item.origin);
    }
}

pub(super) fn watchdog(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let device = section.take("device");
    let to = at(&["machine", "watchdog", "timeout"]);
    let timeout = section.take("timeout").and_then(|item| {
        let text = account.text(&item)?;
        Some((text, item.origin))
    });
    // In Talos, a device without a timeout also enables the watchdog.
    let timeout = timeout.or_else(|| Some(("1m".to_owned(), device.as_ref()?.origin.clone())));
    if let Some((text, origin)) = timeout {
        account.draft.try_set(to, text, origin);
    }
    let why = "the machine always uses its first watchdog device";
    account.leave_unless(
        device,
        &["/dev/watchdog", "/dev/watchdog0"],
        why,
        "no action is needed",
    );
}

pub(super) fn file(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let _ = (section.take("mode"), section.take("contents"));
    if let Some(item) = section.take("name") {
        let path = format!("/etc/{}", account.text(&item).unwrap_or_default());
        let (why, instead) = machine::file(&path);
        account.leave(&item.origin, why, instead);
    }
}
