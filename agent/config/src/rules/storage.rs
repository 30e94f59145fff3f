//! Validates `machine.storage`. Its text goes into command lines, `lvm.conf` and `multipath.conf`.

use std::collections::BTreeMap;

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{
    LvmSettings, MultipathSettings, StorageSettings, ZfsSettings, is_pool_mount_path,
};

const MAX_TEXT_BYTES: usize = 255;

/// The settings of `lvm.conf` that other fields determine.
const MANAGED_LVM_SETTINGS: [&str; 2] = [
    "activation/auto_activation_volume_list",
    "devices/global_filter",
];

pub(super) fn validate(
    storage: StorageSettings,
    extensions: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> StorageSettings {
    validate_zfs(&storage.zfs, &at.key("zfs"), report);
    validate_lvm(&storage.lvm, &at.key("lvm"), report);
    validate_multipath(&storage.multipath, &at.key("multipath"), report);
    for (name, is_set) in [
        ("zfs", storage.zfs != ZfsSettings::default()),
        ("lvm", storage.lvm != LvmSettings::default()),
        (
            "multipath",
            storage.multipath != MultipathSettings::default(),
        ),
    ] {
        if is_set && !extensions.iter().any(|extension| extension == name) {
            let hint = format!("add {name} to machine.extensions, or remove this section");
            reject(
                report,
                &at.key(name),
                "has no effect without its extension",
                &hint,
            );
        }
    }
    storage
}

fn reject(report: &mut ProblemReport<'_>, at: &DocumentPath, message: &str, hint: &str) {
    report.reject_value(
        at,
        ValueError::new(message.to_owned()).with_hint(hint.to_owned()),
    );
}

/// Whether the text has only letters, digits and `punctuation`, and cannot be mistaken for an option.
fn is_word(text: &str, punctuation: &str) -> bool {
    (1..=MAX_TEXT_BYTES).contains(&text.len())
        && !text.starts_with('-')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn validate_zfs(zfs: &ZfsSettings, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    let mut names = Vec::new();
    for (index, pool) in zfs.pools.iter().enumerate() {
        let at = at.key("pools").index(index);
        names.push((&pool.name, at.key("name")));
        for (index, path) in pool.mount_paths.iter().enumerate() {
            if !is_pool_mount_path(path) {
                let hint = "use an absolute path that the OS does not use, without a trailing slash, for example /var/tank";
                reject(
                    report,
                    &at.key("mountPaths").index(index),
                    "cannot be a pool's mount point",
                    hint,
                );
            }
        }
        let host_id = pool.force_import_from.as_deref();
        if host_id.is_some_and(|id| u32::from_str_radix(id, 16).is_err()) {
            let hint = "use the 8 hexadecimal digits that machinectl status shows for the pool";
            reject(report, &at.key("forceImportFrom"), "is not a host ID", hint);
        }
    }
    for (index, name) in zfs.ignored_pools.iter().enumerate() {
        names.push((name, at.key("ignoredPools").index(index)));
    }
    let mut seen = std::collections::BTreeSet::new();
    for (name, at) in names {
        if !is_word(name, "_-.: ") || !name.starts_with(char::is_alphabetic) {
            reject(
                report,
                &at,
                "is not a valid pool name",
                "use the name that zpool list shows, without a dataset",
            );
        } else if !seen.insert(name) {
            reject(
                report,
                &at,
                "the pool is listed twice",
                "keep one entry, in either pools or ignoredPools",
            );
        }
    }
}

fn validate_lvm(lvm: &LvmSettings, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    for (index, name) in lvm.volume_groups.iter().flatten().enumerate() {
        if !is_word(name, "_-.+") {
            reject(
                report,
                &at.key("volumeGroups").index(index),
                "is not a valid volume group name",
                "use the name that vgs shows",
            );
        }
    }
    for (field, patterns) in [
        ("acceptDevices", &lvm.accept_devices),
        ("rejectDevices", &lvm.reject_devices),
    ] {
        for (index, pattern) in patterns.iter().enumerate() {
            if !pattern.starts_with("/dev/") || !is_word(pattern, "_-.:/*") {
                let hint = "use a path below /dev in which * matches any text, for example /dev/disk/by-path/*-fc-*";
                reject(
                    report,
                    &at.key(field).index(index),
                    "is not a device path",
                    hint,
                );
            }
        }
    }
    for (key, value) in &lvm.settings {
        let at = at.key("settings").key(key);
        let is_name = |part: &str| is_word(part, "_") && part.starts_with(char::is_alphabetic);
        if MANAGED_LVM_SETTINGS.contains(&key.as_str()) {
            reject(
                report,
                &at,
                "is set by the machine",
                "use volumeGroups, acceptDevices or rejectDevices",
            );
        } else if key
            .split_once('/')
            .is_some_and(|(section, name)| is_name(section) && is_name(name))
        {
            validate_value(value, &at, report);
        } else {
            reject(
                report,
                &at,
                "is not the name of an LVM setting",
                "write SECTION/NAME, for example devices/issue_discards",
            );
        }
    }
}

fn validate_multipath(
    multipath: &MultipathSettings,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    validate_multipath_settings(&multipath.defaults, &at.key("defaults"), report);
    for (index, device) in multipath.devices.iter().enumerate() {
        let at = at.key("devices").index(index);
        validate_value(&device.vendor, &at.key("vendor"), report);
        validate_value(&device.product, &at.key("product"), report);
        validate_multipath_settings(&device.settings, &at.key("settings"), report);
    }
    for (field, entries) in [
        ("blacklist", &multipath.blacklist),
        ("blacklistExceptions", &multipath.blacklist_exceptions),
    ] {
        for (index, entry) in entries.iter().enumerate() {
            let at = at.key(field).index(index);
            match (&entry.wwid, &entry.vendor, &entry.product) {
                (Some(wwid), None, None) => validate_value(wwid, &at.key("wwid"), report),
                (None, Some(vendor), Some(product)) => {
                    validate_value(vendor, &at.key("vendor"), report);
                    validate_value(product, &at.key("product"), report);
                }
                _ => reject(
                    report,
                    &at,
                    "does not identify devices",
                    "set either wwid, or both vendor and product",
                ),
            }
        }
    }
}

fn validate_multipath_settings(
    settings: &BTreeMap<String, String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for (key, value) in settings {
        if is_word(key, "_") {
            validate_value(value, &at.key(key), report);
        } else {
            reject(
                report,
                &at.key(key),
                "is not the name of a multipath setting",
                "use a name from multipath.conf, for example no_path_retry",
            );
        }
    }
}

/// Checks that a value stays one string between double quotes.
fn validate_value(value: &str, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    let is_plain = |c: char| matches!(c, ' '..='~') && !matches!(c, '"' | '\\');
    if !(1..=MAX_TEXT_BYTES).contains(&value.len()) || !value.chars().all(is_plain) {
        let hint = format!(
            "use 1 to {MAX_TEXT_BYTES} ASCII characters on one line, without double quotes or backslashes"
        );
        reject(report, at, "is not a valid value", &hint);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn invalid_storage_settings_are_rejected_at_their_field() {
        for (extension, storage, expected) in [
            ("lvm", "zfs: {pools: [{name: tank}]}", "zfs: has no effect"),
            (
                "zfs",
                "zfs: {pools: [{name: '-a'}]}",
                "name: is not a valid pool",
            ),
            (
                "zfs",
                "zfs: {pools: [{name: a}], ignoredPools: [a]}",
                "ignoredPools[0]: the pool is listed twice",
            ),
            (
                "zfs",
                "zfs: {pools: [{name: a, mountPaths: [/var/lib]}]}",
                "mountPaths[0]: cannot",
            ),
            (
                "zfs",
                "zfs: {pools: [{name: a, mountPaths: [/var/../etc]}]}",
                "mountPaths[0]: cannot",
            ),
            (
                "zfs",
                "zfs: {pools: [{name: a, forceImportFrom: any}]}",
                "is not a host ID",
            ),
            (
                "lvm",
                "lvm: {volumeGroups: ['a\"']}",
                "volumeGroups[0]: is not",
            ),
            (
                "lvm",
                "lvm: {rejectDevices: ['/dev/a|b']}",
                "rejectDevices[0]: is not",
            ),
            (
                "lvm",
                "lvm: {settings: {devices/global_filter: a}}",
                "is set by the machine",
            ),
            (
                "multipath",
                "multipath: {defaults: {prio: \"a\\nb\"}}",
                "is not a valid value",
            ),
            (
                "multipath",
                "multipath: {blacklist: [{vendor: a}]}",
                "blacklist[0]: does not",
            ),
        ] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: controlplane\n  hostname: n1\n  \
                 extensions: [{extension}]\n  storage:\n    {storage}\ncluster:\n  name: demo\n  id: 0123456789abcdef\n  \
                 controlPlaneEndpoint: 192.0.2.10:6443\n  kubernetesVersion: v1.37.0\n"
            );
            let problems = crate::parse_and_validate(text.as_bytes())
                .unwrap_err()
                .to_string();
            assert!(problems.contains(expected), "{storage}: {problems}");
        }
    }
}
