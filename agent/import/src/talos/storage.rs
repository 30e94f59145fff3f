//! Documents about disks.

use serde_json::{Value, json};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::documents::{Parts, name};
use super::install;

const ENCRYPTED: &str = "disks are not encrypted here";

/// Where volumes of pods were mounted.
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
        let why = "swap is a file on the system's disk";
        account.leave_unless(section.take("diskSelector"), &[], why, "nothing is needed");
    });
    let why = "swap is not encrypted: what pods have in memory is there in clear";
    account.leave_unless(
        section.take("encryption"),
        &[],
        why,
        "leave machine.swap out",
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
        // Without a limit it is all of the disk.
        let (least, most) = (section.take("minSize"), section.take("maxSize"));
        if let Some(size) = most.and_then(|item| account.text(&item)) {
            volume["size"] = size.into();
        }
        let _ = (least, section.take("grow"));
    });
    volume["mountPath"] = format!("{MOUNTS}/{name}").into();
    let kind = section.take("volumeType");
    let why = "a volume is a partition of a disk here";
    account.leave_unless(
        kind,
        &["partition", "disk"],
        why,
        "a folder below /var needs no volume",
    );
    let system = section.take("filesystem");
    account.section(system, |account, section| {
        let why = "volumes have ext4";
        account.leave_unless(section.take("type"), &["ext4"], why, "nothing is needed");
        let quota = section.take("projectQuotaSupport");
        account.leave_unless(quota, &["false"], why, "remove it");
    });
    account.leave_unless(section.take("encryption"), &[], ENCRYPTED, "remove it");
    let Some(origin) = origin else { return };
    if known {
        account
            .draft
            .try_add(at(&["machine", "volumes"]), volume, origin);
    } else if on_system_disk {
        let why = "is a volume on the system disk, whose free space belongs to /var here";
        account.leave(
            &origin,
            why,
            format!("use the folder {MOUNTS}/{name}, which needs no volume"),
        );
    } else {
        let why = "is a volume on a disk that is not known here";
        account.leave(&origin, why, "machine.volumes with the disk's serial");
    }
}
