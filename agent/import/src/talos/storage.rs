//! Imports Talos's `SwapVolumeConfig` and `UserVolumeConfig` documents.

use machine_config::DiskSizeRange;
use serde_json::{Value, json};

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::documents::{CrossDocumentSettings, take_document_name};
use super::install;

const NO_ENCRYPTION_MESSAGE: &str =
    "data volumes are not encrypted: machine.encryption covers only the state and etcd's data";

/// The directory under which Talos mounts user volumes.
const USER_VOLUME_DIR: &str = "/var/mnt";

/// The fields of a `UserVolumeConfig` that describe a partition.
const USER_VOLUME_FIELDS: [&str; 6] = [
    "provisioning",
    "filesystem",
    "encryption",
    "mount",
    "trim",
    "scrub",
];

fn take_size(section: &mut InputSection, state: &mut ImportState) -> Option<(String, InputValue)> {
    let (min_size, max_size) = (section.take("minSize"), section.take("maxSize"));
    let item = max_size.or(min_size)?;
    Some((state.expect_scalar(&item)?, item))
}

pub(super) fn import_swap(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let _ = section.take("name");
    let provisioning = section.take("provisioning");
    state.import_section_with(provisioning, |state, section| {
        if let Some((size, item)) = take_size(section, state) {
            let to = field_path(&["machine", "swap", "size"]);
            state.draft.set_if_valid(to, size, item.origin);
        }
        let _ = section.take("grow");
        let why = "a swap disk cannot be selected: swap is always a file on the system disk";
        state.skip_unless_default(
            section.take("diskSelector"),
            &[],
            why,
            "no action is needed",
        );
    });
    let why = "swap has no encryption of its own: it is a file on the state volume";
    state.skip_unless_default(
        section.take("encryption"),
        &[],
        why,
        "set machine.encryption, which encrypts the state volume",
    );
}

pub(super) fn import_user_volume(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let origin = section.origin("name");
    let name = take_document_name(section, state).to_ascii_lowercase();
    if let Some(kind) = section.take("volumeType").filter(|kind| !kind.is_empty()) {
        let why = match kind.text() {
            Some("partition" | "disk") => None,
            Some("directory") => Some("a directory under /var persists without a volume"),
            _ => Some("this volumeType is not supported: a volume is always a disk partition"),
        };
        if let Some(why) = why {
            for field in USER_VOLUME_FIELDS {
                let _ = section.take(field);
            }
            let instead = format!(
                "mount {USER_VOLUME_DIR}/{name} as a hostPath volume of type DirectoryOrCreate"
            );
            return state.record_skipped(&kind.origin, why, instead);
        }
    }
    let mut volume = json!({ "name": name });
    let mut has_disk = false;
    let provisioning = section.take("provisioning");
    let selector = provisioning
        .as_ref()
        .and_then(|item| item.node.get("diskSelector")?.get("match")?.text());
    let on_system_disk =
        selector.is_some_and(|text| text.split("&&").any(|term| term.trim() == "system_disk"));
    state.import_section_with(provisioning, |state, section| {
        if on_system_disk {
            let _ = section.take("diskSelector");
        } else if let Some((disk, _)) = install::read_disk_selector(section, state) {
            volume["disk"] = Value::Object(disk);
            has_disk = true;
        }
        // Without `maxSize`, the volume uses the whole disk.
        let (min_size, max_size) = (section.take("minSize"), section.take("maxSize"));
        if let Some(item) = max_size
            && let Some(size) = state.expect_scalar(&item)
        {
            match size.parse::<DiskSizeRange>() {
                Ok(_) => volume["size"] = size.into(),
                Err(_) if size.is_empty() || size == "100%" => {}
                Err(_) => state.record_skipped(
                    &item.origin,
                    "a volume's size cannot be relative to its disk, and needs a unit such as GB or \
                     GiB, so the volume uses the whole disk",
                    "to leave part of the disk unused, set the volume's size, such as 800GB",
                ),
            }
        }
        let _ = (min_size, section.take("grow"));
    });
    volume["mountPath"] = format!("{USER_VOLUME_DIR}/{name}").into();
    for field in ["mount", "trim", "scrub"] {
        let why = "a volume's mount options and maintenance schedule cannot be configured";
        state.skip_unless_default(section.take(field), &[], why, "remove this setting");
    }
    let system = section.take("filesystem");
    state.import_section_with(system, |state, section| {
        let why = "a volume's file system cannot be configured: volumes always use ext4 with \
                   default options";
        state.skip_unless_default(section.take("type"), &["ext4"], why, "no action is needed");
        state.skip_unless_default(section.take("xfs"), &[], why, "remove this setting");
        let quota = section.take("projectQuotaSupport");
        state.skip_unless_default(quota, &["false"], why, "remove this setting");
    });
    state.skip_unless_default(
        section.take("encryption"),
        &[],
        NO_ENCRYPTION_MESSAGE,
        "remove this setting",
    );
    let Some(origin) = origin else { return };
    if has_disk {
        state
            .draft
            .append_if_valid(field_path(&["machine", "volumes"]), volume, origin);
    } else if on_system_disk {
        let why =
            "volumes on the system disk are not supported, because its free space belongs to /var";
        state.record_skipped(
            &origin,
            why,
            format!("use the directory {USER_VOLUME_DIR}/{name}, which needs no volume"),
        );
    } else {
        let why = "the volume's disk selector is missing or cannot be converted";
        state.record_skipped(
            &origin,
            why,
            "add the volume to machine.volumes with the disk's serial",
        );
    }
}
