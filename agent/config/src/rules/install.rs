//! Validates disk selectors and data volumes.

use std::collections::BTreeSet;

use crate::document::{DataVolumeSection, DiskSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{DataVolume, DiskSelector, DiskSize, check_label, is_system_partition};

pub(super) fn disk(section: DiskSection, at: &Path, report: &mut Report<'_>) -> DiskSelector {
    let DiskSection {
        serial,
        wwn,
        model,
        size,
        path,
    } = section;
    for (key, text) in [("serial", &serial), ("wwn", &wwn), ("model", &model)] {
        let Some(text) = text else { continue };
        // Disks report these identifiers as short ASCII strings.
        if text.trim().is_empty()
            || text.len() > 128
            || !text.chars().all(|c| c == ' ' || c.is_ascii_graphic())
        {
            let fault = Fault::new(format!("is not a valid disk {key}"));
            report.value(&at.key(key), fault.hint("copy the value that machinectl install shows"));
        }
    }
    if let Some(path) = &path {
        let plain = |part: &str| !part.is_empty() && part != ".." && part != ".";
        let device = path
            .strip_prefix("/dev/")
            .is_some_and(|rest| rest.split('/').all(plain));
        if !device || path.len() > 255 || !path.chars().all(|c| c.is_ascii_graphic()) {
            let fault = Fault::new("is not a valid device path");
            report.value(&at.key("path"), fault.hint("use a path such as /dev/nvme0n1"));
        }
    }
    let size = size.and_then(|text| report.parse::<DiskSize>(&at.key("size"), &text));
    DiskSelector {
        serial,
        wwn,
        model,
        size,
        path,
    }
}

/// The directories in which volumes may be mounted. The OS uses nothing in them except
/// [`RESERVED_MOUNT_PATHS`].
const BELOW: [&str; 4] = ["/var/lib/", "/var/mnt/", "/mnt/", "/srv/"];

/// The etcd member's data directory.
const ETCD: &str = "/var/lib/etcd";

/// Directories that have their own partition, or that must not depend on a data disk.
const TAKEN: [&str; 4] = [
    ETCD,
    "/var/lib/machined",
    "/var/lib/kubelet",
    "/var/lib/systemd",
];

/// Validates `machine.volumes`. If `may_run_etcd` is true, a volume may be mounted at etcd's data
/// directory.
pub(super) fn volumes(
    sections: Vec<DataVolumeSection>,
    etcd: bool,
    at: &Path,
    report: &mut Report<'_>,
) -> Vec<DataVolume> {
    let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
    let each = sections.into_iter().enumerate();
    let each = each.map(|(index, section)| {
        let at = at.index(index);
        let name = at.key("name");
        match check_label(&section.name) {
            Err(fault) => report.value(&name, fault),
            // A GPT partition name has at most 36 characters.
            Ok(()) if section.name.len() > 30 => {
                report.value(
                    &name,
                    Fault::new("the volume name is too long").hint("use at most 30 characters"),
                );
            }
            Ok(()) if !names.insert(section.name.clone()) => {
                report.value(
                    &name,
                    Fault::new("another volume has the same name").hint("choose another name"),
                );
            }
            Ok(()) => {}
        }
        let mount_path = section.mount_path.trim_end_matches('/').to_owned();
        // etcd's partition is named `etcd` on any disk.
        if is_system_partition(&section.name) && (section.name != "etcd" || mount_path != ETCD) {
            let fault = Fault::new("the name is reserved for a system partition");
            report.later(&name, fault.hint("choose another name"));
        }
        let path = at.key("mountPath");
        let fault = place(&mount_path);
        if let Some(fault) = fault.filter(|_| !etcd || mount_path != ETCD) {
            report.value(&path, fault);
        } else if !paths.insert(mount_path.clone()) {
            report.value(
                &path,
                Fault::new("another volume is mounted at this path").hint("choose another path"),
            );
        }
        let disk = disk(section.disk, &at.key("disk"), report);
        if disk.is_empty() && report.whole(&at.key("disk")) {
            let fault = Fault::new("the disk selector is empty");
            report.value(
                &at.key("disk"),
                fault.hint("select a disk, for example {serial: S64GNX0T123456}"),
            );
        }
        if section.erase && !disk.names_one() && report.whole(&at.key("disk")) {
            let fault = Fault::new("erasing requires a selector that identifies exactly one disk");
            report.value(
                &at.key("erase"),
                fault.hint("add the disk's serial or wwn to the disk selector"),
            );
        }
        let size = section
            .size
            .and_then(|text| report.parse::<DiskSize>(&at.key("size"), &text));
        let bytes = size.as_ref().and_then(DiskSize::exactly);
        if size.is_some() && bytes.is_none() {
            let fault = Fault::new("must be an exact size, not a comparison").hint("use a size such as 200GB");
            report.value(&at.key("size"), fault);
        }
        DataVolume {
            name: section.name,
            disk,
            mount_path,
            bytes,
            erase: section.erase,
        }
    });
    each.collect()
}

fn place(path: &str) -> Option<Fault> {
    let plain = path
        .split('/')
        .skip(1)
        .all(|part| !matches!(part, "" | "." | ".."));
    let clean = plain && path.len() < 200 && !path.chars().any(|c| c.is_control() || c == ' ');
    if !clean || !BELOW.iter().any(|above| path.starts_with(above)) {
        let hint = format!("use a directory under {}", BELOW.join(", "));
        return Some(Fault::new("is not an allowed mount path for a volume").hint(hint));
    }
    let inside = |taken: &&str| path == *taken || path.starts_with(&format!("{taken}/"));
    let taken = TAKEN.into_iter().find(inside)?;
    let fault = Fault::new(format!("is inside {taken}, which the OS reserves"));
    Some(fault.hint("use a path such as /var/mnt/data"))
}
