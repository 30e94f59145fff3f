//! Imports Talos's `SwapVolumeConfig` and `UserVolumeConfig` documents.

use serde_json::{Value, json};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::documents::{Parts, name};
use super::install;

const ENCRYPTED: &str = "disk encryption is not supported";

/// The directory under which Talos mounts user volumes.
const MOUNTS: &str = "/var/mnt";

fn size(section: &mut Section, account: &mut Account) -> Option<(String, Item)> {
    let (least, most) = (section.take("minSize"), section.take("maxSize"));
    let item = most.or(least)?;
    Some((account.text(&item)?, item))
}

pub(super) fn swap(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let _ = section.take("name");
    let provisioning = section.take("provisioning");
    account.section(provisioning, |account, section| {
        if let Some((size, item)) = size(section, account) {
            let to = at(&["machine", "swap", "size"]);
            account.draft.try_set(to, size, item.origin);
        }
        let _ = section.take("grow");
        let why = "swap is always a file on the system disk";
        account.leave_unless(section.take("diskSelector"), &[], why, "no action is needed");
    });
    let why = "swap is not encrypted, so swapped pod memory is stored in plain text";
    account.leave_unless(
        section.take("encryption"),
        &[],
        why,
        "remove machine.swap if that is not acceptable",
    );
}

pub(super) fn volume(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let origin = section.origin("name");
    let name = name(section, account).to_ascii_lowercase();
    let mut volume = json!({ "name": name });
    let mut known = false;
    let provisioning = section.take("provisioning");
    let selector = provisioning
        .as_ref()
        .and_then(|item| item.node.get("diskSelector")?.get("match")?.text());
    let on_system_disk =
        selector.is_some_and(|text| text.split("&&").any(|term| term.trim() == "system_disk"));
    account.section(provisioning, |account, section| {
        if on_system_disk {
            let _ = section.take("diskSelector");
        } else if let Some((disk, _)) = install::disk(section, account) {
            volume["disk"] = Value::Object(disk);
            known = true;
        }
        // Without `maxSize`, the volume uses the whole disk.
        let (least, most) = (section.take("minSize"), section.take("maxSize"));
        if let Some(size) = most.and_then(|item| account.text(&item)) {
            volume["size"] = size.into();
        }
        let _ = (least, section.take("grow"));
    });
    volume["mountPath"] = format!("{MOUNTS}/{name}").into();
    let kind = section.take("volumeType");
    let why = "a volume is always a disk partition";
    account.leave_unless(
        kind,
        &["partition", "disk"],
        why,
        "use a directory under /var, which needs no volume",
    );
    let system = section.take("filesystem");
    account.section(system, |account, section| {
        let why = "volumes always use ext4 with default options";
        account.leave_unless(section.take("type"), &["ext4"], why, "no action is needed");
        let quota = section.take("projectQuotaSupport");
        account.leave_unless(quota, &["false"], why, "remove this setting");
    });
    account.leave_unless(section.take("encryption"), &[], ENCRYPTED, "remove this setting");
    let Some(origin) = origin else { return };
    if known {
        account
            .draft
            .try_add(at(&["machine", "volumes"]), volume, origin);
    } else if on_system_disk {
        let why = "volumes on the system disk are not supported, because its free space belongs to /var";
        account.leave(
            &origin,
            why,
            format!("use the directory {MOUNTS}/{name}, which needs no volume"),
        );
    } else {
        let why = "the volume's disk selector is missing or cannot be converted";
        account.leave(&origin, why, "add the volume to machine.volumes with the disk's serial");
    }
}
