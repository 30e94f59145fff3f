//! Validates disk selectors and data volumes.

use std::collections::BTreeSet;

use crate::document::{DataVolumeSection, DiskSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{DataVolume, DiskSelector, DiskSizeRange, check_dns_label, is_system_partition};

pub(super) fn validate_disk_selector(
    section: DiskSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> DiskSelector {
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
            let error = ValueError::new(format!("is not a valid disk {key}"));
            report.reject_value(
                &at.key(key),
                error.with_hint(
                    "copy the serial, WWN or model that machinectl install shows for the disk",
                ),
            );
        }
    }
    if let Some(path) = &path {
        let plain = |part: &str| !part.is_empty() && part != ".." && part != ".";
        let device = path
            .strip_prefix("/dev/")
            .is_some_and(|rest| rest.split('/').all(plain));
        if !device || path.len() > 255 || !path.chars().all(|c| c.is_ascii_graphic()) {
            let error = ValueError::new("is not a valid disk device path under /dev");
            report.reject_value(
                &at.key("path"),
                error.with_hint("use a path such as /dev/nvme0n1"),
            );
        }
    }
    let size =
        size.and_then(|text| report.parse_or_report::<DiskSizeRange>(&at.key("size"), &text));
    DiskSelector {
        serial,
        wwn,
        model,
        size,
        path,
    }
}

/// Validates `machine.install.mirror`. `first` is the selector of the install disk.
pub(super) fn validate_mirror_selector(
    section: DiskSection,
    first: &DiskSelector,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> DiskSelector {
    let mirror = validate_disk_selector(section, at, report);
    if mirror.is_empty() && report.is_subtree_valid(at) {
        let error = ValueError::new("the disk selector is empty");
        report.reject_value(
            at,
            error.with_hint("select the second disk, for example {serial: S64GNX0T123456}"),
        );
    } else if select_same_disk(&mirror, first) {
        let error = ValueError::new("selects the same disk as machine.install.disk");
        report.reject_value(at, error.with_hint("select the machine's second disk"));
    }
    mirror
}

fn select_same_disk(one: &DiskSelector, other: &DiskSelector) -> bool {
    let same = |one: &Option<String>, other: &Option<String>| {
        let both = one.as_ref().zip(other.as_ref());
        both.is_some_and(|(one, other)| one.trim().eq_ignore_ascii_case(other.trim()))
    };
    same(&one.serial, &other.serial) || same(&one.wwn, &other.wwn) || same(&one.path, &other.path)
}

/// Refuses a volume on the same disk as the OS or an earlier volume. `at` is `machine.volumes`.
pub(super) fn validate_separate_disks(
    volumes: &[DataVolume],
    install_disk: &DiskSelector,
    install_mirror: Option<&DiskSelector>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    let mut taken = vec![("machine.install.disk".to_owned(), install_disk)];
    taken.extend(install_mirror.map(|disk| ("machine.install.mirror".to_owned(), disk)));
    for (index, volume) in volumes.iter().enumerate() {
        let shared = taken
            .iter()
            .find(|(_, disk)| select_same_disk(disk, &volume.disk));
        if let Some((owner, _)) = shared {
            let error = ValueError::new(format!("selects the same disk as {owner}")).with_hint(
                "each volume needs its own disk: select another disk, or remove the volume",
            );
            report.reject_unless_stored_config(&at.index(index).key("disk"), error);
        }
        taken.push((format!("the volume {}", volume.name), &volume.disk));
    }
}

/// The directories in which volumes may be mounted. The OS uses nothing in them except
/// [`RESERVED_MOUNT_PATHS`].
const ALLOWED_MOUNT_PARENTS: [&str; 4] = ["/var/lib/", "/var/mnt/", "/mnt/", "/srv/"];

/// The etcd member's data directory.
const ETCD_DATA_DIR: &str = "/var/lib/etcd";

/// Directories that have their own partition, or that must not depend on a data disk.
const RESERVED_MOUNT_PATHS: [&str; 4] = [
    ETCD_DATA_DIR,
    "/var/lib/machined",
    "/var/lib/kubelet",
    "/var/lib/systemd",
];

/// Validates `machine.volumes`. If `may_run_etcd` is true, a volume may be mounted at etcd's data
/// directory.
pub(super) fn validate_data_volumes(
    sections: Vec<DataVolumeSection>,
    may_run_etcd: bool,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<DataVolume> {
    let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
    let each = sections.into_iter().enumerate();
    let each = each.map(|(index, section)| {
        let at = at.index(index);
        let name = at.key("name");
        match check_dns_label(&section.name) {
            Err(error) => report.reject_value(&name, error),
            // A GPT partition name has at most 36 characters.
            Ok(()) if section.name.len() > 30 => {
                report.reject_value(
                    &name,
                    ValueError::new("the volume name is too long")
                        .with_hint("use a volume name of at most 30 characters"),
                );
            }
            Ok(()) if !names.insert(section.name.clone()) => {
                report.reject_value(
                    &name,
                    ValueError::new("another volume has the same name")
                        .with_hint("choose another name"),
                );
            }
            Ok(()) => {}
        }
        let mount_path = section.mount_path.trim_end_matches('/').to_owned();
        // etcd's partition is named `etcd` on any disk.
        if is_system_partition(&section.name)
            && (section.name != "etcd" || mount_path != ETCD_DATA_DIR)
        {
            let error = ValueError::new(
                "the name is reserved for a system partition and cannot be used for a volume",
            );
            report.reject_unless_stored_config(&name, error.with_hint("choose another name"));
        }
        let path = at.key("mountPath");
        let error = mount_path_error(&mount_path);
        if let Some(error) = error.filter(|_| !may_run_etcd || mount_path != ETCD_DATA_DIR) {
            report.reject_value(&path, error);
        } else if !paths.insert(mount_path.clone()) {
            report.reject_value(
                &path,
                ValueError::new("another volume is mounted at this path")
                    .with_hint("choose another path"),
            );
        }
        let disk = validate_disk_selector(section.disk, &at.key("disk"), report);
        if disk.is_empty() && report.is_subtree_valid(&at.key("disk")) {
            let error = ValueError::new("the disk selector is empty");
            report.reject_value(
                &at.key("disk"),
                error.with_hint("select a disk, for example {serial: S64GNX0T123456}"),
            );
        }
        if section.erase && !disk.has_serial_or_wwn() && report.is_subtree_valid(&at.key("disk")) {
            let error = ValueError::new(
                "erasing a disk requires a selector that identifies exactly one disk",
            );
            report.reject_value(
                &at.key("erase"),
                error.with_hint("add the disk's serial or wwn to the disk selector"),
            );
        }
        let size = section
            .size
            .and_then(|text| report.parse_or_report::<DiskSizeRange>(&at.key("size"), &text));
        let bytes = size.as_ref().and_then(DiskSizeRange::exact_bytes);
        if size.is_some() && bytes.is_none() {
            let error = ValueError::new("the volume size must be an exact size, not a comparison")
                .with_hint("use a volume size such as 200GB");
            report.reject_value(&at.key("size"), error);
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

fn mount_path_error(path: &str) -> Option<ValueError> {
    let plain = path
        .split('/')
        .skip(1)
        .all(|part| !matches!(part, "" | "." | ".."));
    let clean = plain && path.len() < 200 && !path.chars().any(|c| c.is_control() || c == ' ');
    if !clean
        || !ALLOWED_MOUNT_PARENTS
            .iter()
            .any(|parent| path.starts_with(parent))
    {
        let hint = format!("use a directory under {}", ALLOWED_MOUNT_PARENTS.join(", "));
        return Some(ValueError::new("is not an allowed mount path for a volume").with_hint(hint));
    }
    let inside = |reserved: &&str| path == *reserved || path.starts_with(&format!("{reserved}/"));
    let reserved = RESERVED_MOUNT_PATHS.into_iter().find(inside)?;
    let error = ValueError::new(format!(
        "the volume's mount path is inside {reserved}, which the OS reserves"
    ));
    Some(error.with_hint("use a mount path such as /var/mnt/data"))
}
