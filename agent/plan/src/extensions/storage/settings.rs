//! Renders the config files of LVM and multipath. Validation has excluded quotes and line breaks.

use std::collections::BTreeMap;

use machine_config::types::{LvmSettings, MultipathMatch, MultipathSettings};

/// The first line of each file, which distinguishes it from an extension's own file.
pub const SETTINGS_HEADER: &str = "# Written by machined from machine.storage.\n";

/// Devices that belong to pods or their virtual machines. The extension's `lvmlocal.conf` has the same list.
/// Loop, iSCSI and DRBD devices are not listed, because machines have their own groups on them.
pub(super) const POD_DEVICES: [&str; 6] = [
    "/dev/rbd*",
    "/dev/nbd*",
    "/dev/zd*",
    "/dev/longhorn/*",
    "/dev/disk/by-path/*longhorn*",
    "/dev/mapper/pvc-*",
];

/// Returns a quoted entry of an LVM filter. `action` is `a` to accept or `r` to reject.
pub(super) fn filter_entry(action: char, pattern: &str) -> String {
    let expression = pattern.replace('.', "[.]").replace('*', ".*");
    format!("\"{action}|^{expression}$|\"")
}

pub(super) fn lvm_conf(lvm: &LvmSettings) -> Option<String> {
    if *lvm == LvmSettings::default() {
        return None;
    }
    let mut filter: Vec<_> = lvm
        .accept_devices
        .iter()
        .map(|path| filter_entry('a', path))
        .collect();
    filter.extend(
        lvm.reject_devices
            .iter()
            .map(|path| filter_entry('r', path)),
    );
    filter.extend(POD_DEVICES.map(|path| filter_entry('r', path)));
    let mut text = format!(
        "{SETTINGS_HEADER}devices/global_filter = [{}]\n",
        filter.join(", ")
    );
    if let Some(groups) = &lvm.volume_groups {
        let quoted: Vec<_> = groups.iter().map(|name| format!("\"{name}\"")).collect();
        text.push_str(&format!(
            "activation/auto_activation_volume_list = [{}]\n",
            quoted.join(", ")
        ));
    }
    for (key, value) in &lvm.settings {
        let quote = if value.parse::<i64>().is_ok() {
            ""
        } else {
            "\""
        };
        text.push_str(&format!("{key} = {quote}{value}{quote}\n"));
    }
    Some(text)
}

pub(super) fn multipath_conf(multipath: &MultipathSettings) -> Option<String> {
    let MultipathSettings {
        defaults,
        devices,
        blacklist,
        blacklist_exceptions,
    } = multipath;
    let devices = devices
        .iter()
        .map(|one| device(&one.vendor, &one.product, &lines(&one.settings)));
    let text = [
        section("defaults", &lines(defaults)),
        section("devices", &devices.collect::<String>()),
        section("blacklist", &device_matches(blacklist)),
        section(
            "blacklist_exceptions",
            &device_matches(blacklist_exceptions),
        ),
    ]
    .concat();
    (!text.is_empty()).then(|| format!("{SETTINGS_HEADER}{text}"))
}

fn device_matches(entries: &[MultipathMatch]) -> String {
    let render = |entry: &MultipathMatch| match &entry.wwid {
        Some(wwid) => Some(line("wwid", wwid)),
        None => Some(device(
            entry.vendor.as_deref()?,
            entry.product.as_deref()?,
            "",
        )),
    };
    entries.iter().filter_map(render).collect()
}

fn device(vendor: &str, product: &str, settings: &str) -> String {
    let (vendor, product) = (line("vendor", vendor), line("product", product));
    section("device", &format!("{vendor}{product}{settings}"))
}

fn section(name: &str, body: &str) -> String {
    if body.is_empty() {
        return String::new();
    }
    format!("{name} {{\n{body}}}\n")
}

fn lines(settings: &BTreeMap<String, String>) -> String {
    settings
        .iter()
        .map(|(key, value)| line(key, value))
        .collect()
}

fn line(key: &str, value: &str) -> String {
    format!("  {key} \"{value}\"\n")
}
