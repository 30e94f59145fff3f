//! The part `machine.install`, and which disk is meant.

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
                    "is no whole name of a disk",
                    format!("{ours} as machinectl install shows it"),
                ),
            }
        }
        for name in ["type", "busPath", "name", "modalias", "uuid"] {
            let why = "disks are not chosen by it";
            let instead = "serial, wwn, model or size in machine.install.disk";
            account.leave_unless(section.take(name), &[], why, instead);
        }
    });
    for argument in account.entries(section.take("extraKernelArgs")) {
        let Some(text) = account.text(&argument) else {
            continue;
        };
        if text.starts_with('-') || text.starts_with("talos.") {
            // Theirs take arguments of their own image away by a dash.
            account.leave_unless(
                Some(argument),
                &[],
                "is for Talos' own image",
                "nothing is needed",
            )
        } else {
            let to = at(&["machine", "kernelArguments"]);
            account.draft.try_add(to, text.into(), argument.origin);
        }
    }
    wipe(section.take("wipe"), account);
    for (name, same, why) in [
        ("image", "", "the medium brings the system"),
        ("bootloader", "true", "the medium brings the system"),
        ("legacyBIOSSupport", "false", "machines start by UEFI"),
        ("grubUseUKICmdline", "true", "the medium brings the system"),
        (
            "extensions",
            "",
            "the image is sealed: nothing can be added",
        ),
    ] {
        account.leave_unless(section.take(name), &[same], why, "remove it");
    }
}

/// The name that udev has for what the kernel calls so; none for a part of it, and for one that udev has not.
pub(super) fn wwn(wwid: &str) -> Option<String> {
    let known = !wwid.contains(['*', '?', ' ']) && !wwid.starts_with("t10.");
    known.then(|| match wwid.strip_prefix("naa.") {
        Some(digits) => format!("0x{digits}"),
        None => wwid.to_owned(),
    })
}

fn wipe(item: Option<Item>, account: &mut Account) {
    let why = "a disk with data is overwritten only where its serial or wwn is said";
    account.leave_unless(item, &["false"], why, "write one into machine.install.disk");
}

/// The document that came after it.
pub(super) fn unattended(section: &mut Section, account: &mut Account) {
    let installer = section.take("installer");
    account.section(installer, |account, section| {
        let why = "the medium brings the system";
        account.leave_unless(section.take("image"), &[], why, "remove it");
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

/// Which disk `diskSelector` means, and where it says so. What cannot be said here is told.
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
                    let why = format!("{term} is not asked: the disk is known by the rest");
                    account.leave(&item.origin, &why, "check that it is the right one");
                }
                found = Some((disk, item));
            }
            None => account.leave(
                &item.origin,
                "chooses a disk in a way that is not known here",
                "its serial, wwn, model, size or path, as machinectl install shows them",
            ),
        }
    });
    found
}
