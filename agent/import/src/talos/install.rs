//! Imports the `machine.install` section of a Talos config, and disk selectors.

use machine_config::DiskSize;
use serde_json::{Map, Value};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::expression;

pub(super) fn install(section: &mut Section, account: &mut Account) {
    let to = at(&["machine", "install", "disk"]);
    account.carry(section.take("disk"), to.key("path"));
    let selector = section.take("diskSelector");
    account.section(selector, |account, section| {
        account.carry(section.take("model"), to.key("model"));
        if let Some(item) = section.take("size")
            && let Some(text) = account.text(&item)
        {
            let text = match text.parse::<DiskSize>() {
                Ok(_) => text,
                Err(_) => text.replacen("==", "", 1).replace(' ', ""),
            };
            account.draft.set(to.key("size"), text, item.origin);
        }
        for (theirs, ours) in [("serial", "serial"), ("wwid", "wwn")] {
            let Some(item) = section.take(theirs) else {
                continue;
            };
            let text = account.text(&item).unwrap_or_default();
            let one = match theirs {
                "wwid" => wwn(&text),
                _ => Some(text).filter(|text| !text.contains(['*', '?'])),
            };
            match one {
                Some(text) if text.is_empty() => {}
                Some(text) => account.draft.set(to.key(ours), text, item.origin),
                None => account.leave(
                    &item.origin,
                    "is a wildcard pattern or an unsupported disk ID, not an exact identifier",
                    format!("set {ours} to the value that machinectl install shows"),
                ),
            }
        }
        for name in ["type", "busPath", "name", "modalias", "uuid"] {
            let why = "disks cannot be selected by this property";
            let instead = "use serial, wwn, model or size in machine.install.disk";
            account.leave_unless(section.take(name), &[], why, instead);
        }
    });
    for argument in account.entries(section.take("extraKernelArgs")) {
        let Some(text) = account.text(&argument) else {
            continue;
        };
        if text.starts_with('-') || text.starts_with("talos.") {
            // In Talos, a leading dash removes one of its image's default kernel arguments.
            account.leave_unless(
                Some(argument),
                &[],
                "this kernel argument applies only to the Talos image",
                "no action is needed",
            )
        } else {
            let to = at(&["machine", "kernelArguments"]);
            account.draft.try_add(to, text.into(), argument.origin);
        }
    }
    wipe(section.take("wipe"), account);
    for (name, same, why) in [
        ("image", "", "the OS is installed from the machined installer image"),
        ("bootloader", "true", "the boot loader is installed from the machined installer image"),
        ("legacyBIOSSupport", "false", "machines boot only with UEFI"),
        ("grubUseUKICmdline", "true", "the boot loader is installed from the machined installer image"),
        (
            "extensions",
            "",
            "system extensions are not supported: the OS image is immutable",
        ),
    ] {
        account.leave_unless(section.take(name), &[same], why, "remove this setting");
    }
}

/// Converts a kernel WWID to the WWN that udev reports. Returns `None` for patterns and for `t10.`
/// IDs, which have no WWN.
pub(super) fn wwn(wwid: &str) -> Option<String> {
    let known = !wwid.contains(['*', '?', ' ']) && !wwid.starts_with("t10.");
    known.then(|| match wwid.strip_prefix("naa.") {
        Some(digits) => format!("0x{digits}"),
        None => wwid.to_owned(),
    })
}

fn wipe(item: Option<Item>, account: &mut Account) {
    let why = "a disk that contains data is overwritten only if it is selected by serial or wwn";
    account.leave_unless(item, &["false"], why, "set serial or wwn in machine.install.disk");
}

/// Imports an `UnattendedInstallConfig`, which replaces `machine.install` in newer Talos releases.
pub(super) fn unattended(section: &mut Section, account: &mut Account) {
    let installer = section.take("installer");
    account.section(installer, |account, section| {
        let why = "the OS is installed from the machined installer image";
        account.leave_unless(section.take("image"), &[], why, "remove this setting");
    });
    let _ = section.take("reboot");
    let provisioning = section.take("provisioning");
    account.section(provisioning, |account, section| {
        wipe(section.take("wipe"), account);
        let Some((disk, item)) = disk(section, account) else {
            return;
        };
        let to = at(&["machine", "install", "disk"]);
        for (field, text) in disk {
            account.draft.set(to.key(&field), text, item.origin.clone());
        }
    });
}

/// Converts a CEL `diskSelector` to selector fields, and returns them with the input value. Reports
/// unsupported conditions as skipped.
pub(super) fn disk(
    section: &mut Section,
    account: &mut Account,
) -> Option<(Map<String, Value>, Item)> {
    let mut found = None;
    let selector = section.take("diskSelector");
    account.section(selector, |account, section| {
        let Some(item) = section.take("match") else {
            return;
        };
        let text = account.text(&item).unwrap_or_default();
        match expression::disk(&text) {
            Some((disk, rest)) => {
                for term in rest {
                    let why = format!("the condition {term} is ignored: the other conditions identify the disk");
                    account.leave(&item.origin, &why, "check that they select the right disk");
                }
                found = Some((disk, item));
            }
            None => account.leave(
                &item.origin,
                "this disk selector expression is not supported",
                "select the disk by serial, wwn, model, size or path, as machinectl install shows them",
            ),
        }
    });
    found
}
