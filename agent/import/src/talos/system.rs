//! Imports Talos's documents for trusted CAs, the watchdog and files in `/etc`.

use super::super::draft::field_path;
use super::super::input::InputSection;
use super::super::state::ImportState;
use super::documents::CrossDocumentSettings;
use super::machine;

pub(super) fn import_trusted_roots(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let _ = section.take("name");
    if let Some(item) = section.take("certificates")
        && let Some(text) = state.expect_scalar(&item)
    {
        let to = field_path(&["machine", "trustedCAs"]);
        state.draft.append_if_valid(to, text.into(), item.origin);
    }
}

pub(super) fn import_watchdog(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let device = section.take("device");
    let to = field_path(&["machine", "watchdog", "timeout"]);
    let timeout = section.take("timeout").and_then(|item| {
        let text = state.expect_scalar(&item)?;
        Some((text, item.origin))
    });
    // In Talos, a device without a timeout also enables the watchdog.
    let timeout = timeout.or_else(|| Some(("1m".to_owned(), device.as_ref()?.origin.clone())));
    if let Some((text, origin)) = timeout {
        state.draft.set_if_valid(to, text, origin);
    }
    let why =
        "the watchdog device cannot be selected: the machine always uses its first watchdog device";
    state.skip_unless_default(
        device,
        &["/dev/watchdog", "/dev/watchdog0"],
        why,
        "no action is needed",
    );
}

pub(super) fn skip_etc_file(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let _ = (section.take("mode"), section.take("contents"));
    if let Some(item) = section.take("name") {
        let path = format!("/etc/{}", state.expect_scalar(&item).unwrap_or_default());
        let (why, instead) = machine::file_skip_reason(&path);
        state.record_skipped(&item.origin, why, instead);
    }
}
