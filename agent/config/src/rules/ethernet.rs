//! Validates `machine.network.ethernet`: NIC offloads and ring sizes.

use std::collections::BTreeMap;

use super::links::validate_interface_selector;
use crate::document::{EthernetSection, RingsSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::suggest::closest_match;
use crate::types::EthernetSettings;

/// One offload per line: the name that ethtool prints, then the other names that ethtool accepts.
const OFFLOAD_NAMES: &str = include_str!("known/offloads.txt");

pub(super) fn validate(
    sections: &[EthernetSection],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<EthernetSettings> {
    let entries = sections.iter().enumerate();
    entries
        .filter_map(|(index, section)| validate_entry(section, &at.index(index), report))
        .collect()
}

fn validate_entry(
    section: &EthernetSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<EthernetSettings> {
    let selector_fields = [&section.name, &section.hardware_address, &section.driver];
    let selector = validate_interface_selector(selector_fields, at, report);
    let offloads = validate_offloads(&section.offloads, &at.key("offloads"), report);
    let rings = validate_rings(&section.rings, &at.key("rings"), report);
    if section.offloads.is_empty() && rings.is_empty() && report.is_subtree_valid(at) {
        let error = ValueError::new("the entry sets neither offloads nor rings");
        let hint = "add a setting such as offloads: {tso: false}, or remove the entry";
        report.reject_value(at, error.with_hint(hint));
    }
    Some(EthernetSettings {
        selector: selector?,
        offloads,
        rings,
    })
}

fn validate_offloads(
    configured: &BTreeMap<String, bool>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> BTreeMap<String, bool> {
    let mut offloads = BTreeMap::new();
    for (name, enabled) in configured {
        let Some(canonical) = canonical_offload_name(name) else {
            let hint = match closest_match(name, OFFLOAD_NAMES.split_whitespace()) {
                Some(suggestion) => format!("did you mean {suggestion}?"),
                None => {
                    "use a name from ethtool, such as tso, gro or tx-checksum-ip-generic".to_owned()
                }
            };
            let error = ValueError::new("is not a NIC offload that can be configured");
            report.reject_value(&at.key(name), error.with_hint(hint));
            continue;
        };
        if offloads.insert(canonical.to_owned(), *enabled).is_some() {
            let error = ValueError::new(format!(
                "the offload {canonical} is set twice, under different names"
            ));
            report.reject_value(&at.key(name), error.with_hint("remove one of the names"));
        }
    }
    offloads
}

fn canonical_offload_name(name: &str) -> Option<&'static str> {
    let mut lines = OFFLOAD_NAMES.lines();
    let line = lines.find(|line| line.split(' ').any(|known| known == name))?;
    line.split(' ').next()
}

fn validate_rings(
    section: &RingsSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> BTreeMap<String, u32> {
    let mut rings = BTreeMap::new();
    for (name, size) in [("rx", section.rx), ("tx", section.tx)] {
        if size == Some(0) {
            let error = ValueError::new("a ring size must be greater than 0");
            let hint = "use a size such as 1024, or remove the field to keep the driver's default";
            report.reject_value(&at.key(name), error.with_hint(hint));
        }
        rings.extend(size.map(|size| (name.to_owned(), size)));
    }
    rings
}
