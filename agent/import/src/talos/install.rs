//! Imports the `machine.install` section of a Talos config, and disk selectors.

use machine_config::DiskSizeRange;
use serde_json::{Map, Value};

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::{expression, extensions};

pub(super) fn import_install(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["machine", "install", "disk"]);
    let (disk, selector) = (section.take("disk"), section.take("diskSelector"));
    if selector.as_ref().is_some_and(|item| !item.node.is_null()) {
        let why = "Talos ignores this path, because diskSelector is set";
        state.skip_unless_default(disk, &[], why, "no action is needed");
    } else {
        state.copy_string(disk, to.key("path"));
    }
    state.import_section_with(selector, |state, section| {
        state.copy_string(section.take("model"), to.key("model"));
        if let Some(item) = section.take("size")
            && let Some(text) = state.expect_scalar(&item)
        {
            let text = match text.parse::<DiskSizeRange>() {
                Ok(_) => text,
                Err(_) => text.replacen("==", "", 1).replace(' ', ""),
            };
            state.draft.set(to.key("size"), text, item.origin);
        }
        for (talos_field, config_field) in [("serial", "serial"), ("wwid", "wwn")] {
            let Some(item) = section.take(talos_field) else {
                continue;
            };
            let text = state.expect_scalar(&item).unwrap_or_default();
            let exact_id = match talos_field {
                "wwid" => wwid_to_wwn(&text),
                _ => Some(text).filter(|text| !text.contains(['*', '?'])),
            };
            match exact_id {
                Some(text) if text.is_empty() => {}
                Some(text) => state.draft.set(to.key(config_field), text, item.origin),
                None => state.record_skipped(
                    &item.origin,
                    "this disk selector value is a wildcard pattern or an unsupported disk ID, \
                     not an exact identifier",
                    format!(
                        "set the install disk's {config_field} to the exact value that machinectl \
                         install shows"
                    ),
                ),
            }
        }
        for name in ["type", "busPath", "name", "modalias", "uuid"] {
            let why =
                "the install disk cannot be selected by type, busPath, name, modalias or uuid";
            let instead = "use serial, wwn, model or size in machine.install.disk";
            state.skip_unless_default(section.take(name), &[], why, instead);
        }
    });
    for argument in state.expect_list(section.take("extraKernelArgs")) {
        let Some(text) = state.expect_scalar(&argument) else {
            continue;
        };
        if text.starts_with('-') || text.starts_with("talos.") {
            // In Talos, a leading dash removes one of its image's default kernel arguments.
            state.skip_unless_default(
                Some(argument),
                &[],
                "this kernel argument applies only to the Talos image",
                "no action is needed",
            )
        } else {
            let to = field_path(&["machine", "kernelArguments"]);
            state
                .draft
                .append_if_valid(to, text.into(), argument.origin);
        }
    }
    extensions::import_extension_images(section.take("extensions"), state);
    skip_wipe(section.take("wipe"), state);
    for (name, default, why) in [
        (
            "image",
            "",
            "the Talos installer image is not used: the OS is installed from the machined installer image",
        ),
        (
            "bootloader",
            "true",
            "boot loader installation cannot be skipped: the machined installer image always installs the boot loader",
        ),
        (
            "legacyBIOSSupport",
            "false",
            "legacy BIOS boot is not supported: machines boot only with UEFI",
        ),
        (
            "grubUseUKICmdline",
            "true",
            "GRUB options do not apply: the boot loader is installed from the machined installer image",
        ),
    ] {
        state.skip_unless_default(section.take(name), &[default], why, "remove this setting");
    }
}

/// Converts a kernel WWID to the WWN that udev reports. Returns `None` for patterns and for `t10.`
/// IDs, which have no WWN.
pub(super) fn wwid_to_wwn(wwid: &str) -> Option<String> {
    let known = !wwid.contains(['*', '?', ' ']) && !wwid.starts_with("t10.");
    known.then(|| match wwid.strip_prefix("naa.") {
        Some(digits) => format!("0x{digits}"),
        None => wwid.to_owned(),
    })
}

fn skip_wipe(item: Option<InputValue>, state: &mut ImportState) {
    let why = "a disk that contains data is overwritten only if it is selected by serial or wwn";
    state.skip_unless_default(
        item,
        &["false"],
        why,
        "to overwrite an install disk that contains data, set serial or wwn in \
         machine.install.disk",
    );
}

/// Imports an `UnattendedInstallConfig`, which replaces `machine.install` in newer Talos releases.
pub(super) fn import_unattended_install(section: &mut InputSection, state: &mut ImportState) {
    let installer = section.take("installer");
    state.import_section_with(installer, |state, section| {
        let why = "the Talos installer image is not used: the OS is installed from the machined \
                   installer image";
        state.skip_unless_default(section.take("image"), &[], why, "remove this setting");
    });
    let _ = section.take("reboot");
    let provisioning = section.take("provisioning");
    state.import_section_with(provisioning, |state, section| {
        skip_wipe(section.take("wipe"), state);
        let to = field_path(&["machine", "install", "disk"]);
        if section.origin("diskSelector").is_some() {
            // A path from `machine.install` would narrow the document's selector.
            (state.draft.0).retain(|entry| !entry.path.segments().starts_with(to.segments()));
        }
        let Some((disk, item)) = read_disk_selector(section, state) else {
            return;
        };
        for (field, text) in disk {
            state.draft.set(to.key(&field), text, item.origin.clone());
        }
    });
}

/// Converts a CEL `diskSelector` to selector fields, and returns them with the input value. Reports
/// unsupported conditions as skipped.
pub(super) fn read_disk_selector(
    section: &mut InputSection,
    state: &mut ImportState,
) -> Option<(Map<String, Value>, InputValue)> {
    let mut found = None;
    let selector = section.take("diskSelector");
    state.import_section_with(selector, |state, section| {
        let Some(item) = section.take("match") else {
            return;
        };
        let text = state.expect_scalar(&item).unwrap_or_default();
        match expression::parse_disk_selector(&text) {
            Some((disk, rest)) => {
                for term in rest {
                    let why = format!(
                        "the disk selector condition {term} is ignored: the other conditions \
                         identify the disk"
                    );
                    state.record_skipped(
                        &item.origin,
                        &why,
                        "check that the remaining conditions select the right disk",
                    );
                }
                found = Some((disk, item));
            }
            None => state.record_skipped(
                &item.origin,
                "this disk selector expression is not supported",
                "select the disk by serial, wwn, model, size or path, as machinectl install shows \
                 them",
            ),
        }
    });
    found
}
